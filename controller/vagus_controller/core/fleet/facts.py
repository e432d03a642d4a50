"""Data types for fleet events and for errors in node cards.

Fleet events, such as a node's reboot, are recorded in the history. A card is a node's signed list of its addresses and
keys.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import NamedTuple

from vagus_protocol.messages import RefusedClaim


class SessionChange(NamedTuple):
    connected: bool
    reason: str


class ReportGap(NamedTuple):
    """Reports are missing between the sequence numbers `before` and `after`."""

    before: int
    after: int


class DroppedEvents(NamedTuple):
    events: int


class Offline(NamedTuple):
    reason: str


class Reboot(NamedTuple):
    clean: bool


class TwoAgents(NamedTuple):
    sessions: tuple[str, str]
    two_machines: bool


class Arrival(Enum):
    JOINED = auto()
    REFUSED = auto()
    RESTARTED = auto()


FleetEvent = SessionChange | ReportGap | DroppedEvents | Offline | Reboot | TwoAgents | Arrival


class CardFlaw(Enum):
    TOO_LARGE = auto()
    NO_ADDRESS = auto()
    SCOPED = auto()
    UNREACHABLE = auto()
    NO_ENDPOINT = auto()
    NO_HOST_NAME = auto()
    BAD_KEY = auto()


class InvalidCardValue(ValueError):
    """An invalid value in a node's card. `value` is the address, name, path or limit concerned."""

    def __init__(self, flaw: CardFlaw, value: object = "") -> None:
        super().__init__(flaw, value)
        self.flaw, self.value = flaw, str(value)


class IgnoredCardValue(NamedTuple):
    """An invalid value that was dropped from a node's card.

    If the value was a tunnel's endpoint, `endpoint` holds the value. If the value was a LAN address, `endpoint` is
    None.
    """

    path: str
    error: InvalidCardValue
    endpoint: str | None = None


class ClaimConflict(NamedTuple):
    """A WireGuard key in a card that already belongs to another node."""

    owner: str
    claim: str


class JoinRecord(NamedTuple):
    """The service addresses and the addresses in the backup network that a node got when it joined.

    `may_fail_over` is False if the node is only monitored, or has no place among the nodes that fail over.
    """

    addresses: tuple[str, ...]
    backup_addresses: tuple[str, ...] = ()
    may_fail_over: bool = True
    # Whether the node joined with a shared line (see restricted.py).
    is_restricted: bool = False


CardFault = InvalidCardValue | IgnoredCardValue | ClaimConflict | RefusedClaim
