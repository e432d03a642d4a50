"""A mute holds back notifications as a maintenance window does, but starts at once and leaves failover on."""

from __future__ import annotations

from collections.abc import Iterable

from vagus_controller.models.names import same_name
from vagus_protocol.messages import Mute


def active_mutes(mutes: Iterable[Mute], wall: float | None) -> tuple[Mute, ...]:
    """Return the mutes that apply at Unix time `wall`. A clock that is unknown or far behind silences nothing."""
    return tuple(mute for mute in mutes if wall is not None and mute.since <= wall < mute.until)


def is_muted(mutes: Iterable[Mute], node: str = "", site: str = "") -> bool:
    """Return whether one of the mutes covers the whole fleet, `node` or `site`."""
    return any(
        mute.scope == "fleet" or same_name(mute.target, site if mute.scope == "site" else node) for mute in mutes
    )
