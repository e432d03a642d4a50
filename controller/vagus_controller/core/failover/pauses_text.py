"""Text that describes pauses of automatic failover, and the error messages for invalid pause requests."""

from __future__ import annotations

from typing import Final

from vagus_controller.core.failover.pause import Pause
from vagus_controller.models.labels import scope_label
from vagus_controller.models.records import MIN_PAUSE_S
from vagus_protocol.durations import seconds

BAD_DURATION: Final = f"a pause must last between {MIN_PAUSE_S:.0f} s and 30 days"
EXPIRED: Final = "the pause expired"


def scope_name(pause: Pause) -> str:
    """Return the subject of the pause's ledger entries, which has the node's name and not its label."""
    return "the fleet" if pause.scope == "fleet" else f"{pause.scope} {pause.target}"


def describe(pause: Pause) -> str:
    return stops_drill(pause) + _note(pause)


def _note(pause: Pause) -> str:
    return f" (reason: {pause.reason})" if pause.reason else ""


def started(pause: Pause, for_s: float) -> str:
    return f"{pause.reason or 'no reason given'}. The pause lasts {seconds(for_s)}"


def ended(pause: Pause) -> str:
    return f"ends the pause set by {pause.who}{_note(pause)}"


def stops_drill(pause: Pause) -> str:
    return f"{pause.who} paused automatic moves for {scope_label(pause.scope, pause.target)}"


def stops_plan(pause: Pause, *, inherited: bool = False) -> str:
    if inherited:
        return f"{describe(pause)}. Request the remaining moves again after the pause"
    return f"{stops_drill(pause)}. Request the remaining moves again when you are ready"


def bad_scope(scope: str, target: str) -> str:
    match scope:
        case "fleet":
            return f"a fleet pause takes no target: omit {target!r}, or pause that site or node"
        case "site" | "node":
            return f"specify the name of the {scope} to pause"
    return f"{scope!r} is not a valid scope: use fleet, site or node"


def covered_already(existing: Pause, now: float) -> str:
    return (
        f"pause {existing.id} by {existing.who} already covers {scope_label(existing.scope, existing.target)} "
        f"for {seconds(existing.until - now)}: to shorten it, end that pause first"
    )


def too_many(limit: int) -> str:
    return f"limit of {limit} pauses reached: end some, or pause a whole site or the fleet instead"
