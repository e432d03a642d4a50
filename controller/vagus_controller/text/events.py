"""The controller's events about itself, and its complaints about messages."""

from __future__ import annotations

from typing import Final

from vagus_controller.core.leader.leadership import Change
from vagus_controller.core.moves.assignments import Term
from vagus_protocol.codec import Rejected
from vagus_protocol.messages import ControllerPresence, Event, Observed

STOPS: Final = "this controller stops"


def broker(reason: str, *, connected: bool) -> str:
    return f"connected: {reason}" if connected else f"broker session lost: {reason}"


def slept(for_s: float) -> str:
    return f"stood still for {for_s:.0f} s (stopped, or starved): it waits for new reports before it decides"


def leadership(change: Change) -> str:
    return (f"leads under epoch {change.epoch}" if change.leads else "stands by") + f": {change.reason}"


def of_agent(event: Event) -> str:
    return event.text + (f" ({event.age_s:.0f} s ago)" if event.age_s >= 1 else "")


def refused(observed: Observed) -> str:
    return f"{observed.node} refused epoch {observed.refused_epoch}: {observed.reason}"


def went_back(had: Term, has: Term) -> str:
    lost = "lost" if has == (0, 0) else "older than what it had accepted, as from an old disk image"
    return (
        f"its state on disk is {lost}: it went back from epoch {had[0]} generation {had[1]} to epoch {has[0]} "
        f"generation {has[1]}, and gets the newest again"
    )


def unsigned_card(node: str, card: Rejected) -> str:
    return f"a card of {node} that it did not sign: {card.reason}"


def unsigned_desired(node: str, desired: Rejected) -> str:
    return f"a desired for {node} that no controller of this fleet signed: {desired.reason}"


def same_name(other: ControllerPresence) -> str:
    return (
        f"another controller calls itself {other.controller} too: give each its own `name` "
        f"(its session is {other.session})"
    )


def rejected(who: str, what: str, message: object) -> str:
    why = message.reason if isinstance(message, Rejected) else "it names another sender than its topic"
    return f"{what} from {who} was not taken: {why}"
