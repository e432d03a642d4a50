"""A node's profile: what the controller keeps about it, apart from the node's own settings."""

from __future__ import annotations

from typing import Final

from msgspec import Struct
from msgspec.structs import asdict, replace

from vagus_controller.models.records import View


class NodeProfile(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The owner's choices for one node. A node that replaces it inherits every field but the last two."""

    label: str = ""
    # Overrides the site in the node's own settings, unless it is None.
    site: str | None = None
    # Overrides whether the node was set up to be frugal, unless it is None.
    frugal: bool | None = None
    # A hash of the serial number that the machine gave.
    board: str = ""
    # When the profile last changed, in Unix milliseconds. This is all that release 0.10 knows of the stamps.
    changed_ms: int = 0


NO_PROFILE: Final = NodeProfile()


class ProfileView(View, frozen=True, kw_only=True):
    """A node's label, and the site that applies to it now."""

    name: str
    label: str
    site: str


def inherit(old: NodeProfile, new: NodeProfile) -> NodeProfile:
    """Return the profile `new` with every choice that the owner has made for `old`."""
    chosen = {field: value for field, value in asdict(old).items() if value != getattr(NO_PROFILE, field)}
    return replace(new, **chosen | {"board": new.board, "changed_ms": new.changed_ms})
