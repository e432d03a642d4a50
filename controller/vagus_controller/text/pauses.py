"""Pauses, and why one is refused."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from vagus_controller.durations import seconds
from vagus_controller.records import SHORTEST_PAUSE_S

if TYPE_CHECKING:
    from vagus_controller.core.failover.pauses import Pause

BAD_DURATION: Final = f"a pause lasts {SHORTEST_PAUSE_S:.0f} s to 30 days"
OVER: Final = "the pause is over"


def covers(pause: Pause) -> str:
    return "the fleet" if pause.scope == "fleet" else f"{pause.scope} {pause.target}"


def describe(pause: Pause) -> str:
    return f"{covers(pause)} paused by {pause.who}: {pause.reason or 'no reason given'}"


def begun(pause: Pause, for_s: float) -> str:
    return f"{pause.reason or 'no reason given'}, for {seconds(for_s)}"


def ended(pause: Pause) -> str:
    return f"ends the pause of {pause.who} ({pause.reason})"


def stops_drill(pause: Pause) -> str:
    return f"{pause.who} paused {covers(pause)}"


def stops_plan(pause: Pause, *, inherited: bool = False) -> str:
    if inherited:
        return f"{describe(pause)}: ask for the rest again when that is over"
    return f"{stops_drill(pause)}: ask for the rest again when it shall go on"


def bad_scope(scope: str, target: str) -> str:
    match scope:
        case "fleet":
            return f"a pause of the fleet covers everything: leave {target!r} out, or pause that site or node"
        case "site" | "node":
            return f"which {scope}? A pause of a {scope} needs its name"
    return f"{scope!r} is no scope; a pause covers the fleet, a site or a node"


def covered_already(known: Pause, now: float) -> str:
    return (
        f"pause {known.id} by {known.who} covers {covers(known)} for {seconds(known.until - now)} already: "
        "end that one first, if it shall be shorter"
    )


def too_many(most: int) -> str:
    return f"{most} pauses stand already: end some, or pause their site or the fleet instead"
