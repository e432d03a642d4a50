"""A node's profile: what the controller keeps about it, apart from the node's own settings."""

from __future__ import annotations

from typing import Final

from msgspec import Struct


class NodeProfile(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The owner's choices for one node. A node that replaces it inherits every field but the last two."""

    label: str = ""
    # Overrides the site in the node's own settings, unless it is None.
    site: str | None = None
    # A hash of the serial number that the machine gave.
    board: str = ""
    # When the profile last changed, in Unix milliseconds. Between controllers, the later change wins.
    changed_ms: int = 0


NO_PROFILE: Final = NodeProfile()
