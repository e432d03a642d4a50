"""Text for the leader's events and warnings."""

from __future__ import annotations

from typing import Final

from vagus_controller.core.leader.leadership import RoleChange
from vagus_protocol.codec import Rejected
from vagus_protocol.messages import ControllerPresence, Observed

STOPS: Final = "controller stopping"
LEADS: Final = "is the leader"


def leadership(change: RoleChange) -> str:
    return (f"{LEADS} in epoch {change.epoch}" if change.leads else "is on standby") + f": {change.reason}"


def refused(observed: Observed) -> str:
    return f"{observed.node} refused epoch {observed.refused_epoch}: {observed.reason}"


def unsigned_card(node: str, card: Rejected) -> str:
    return f"a card for {node} has an invalid signature: {card.reason}"


def unsigned_desired(node: str, desired: Rejected) -> str:
    return f"assignments for {node} were not signed by a controller of this fleet: {desired.reason}"


def same_name(other: ControllerPresence) -> str:
    return (
        f"another controller is also named {other.controller}: give each a unique `name` (its session is "
        f"{other.session})"
    )
