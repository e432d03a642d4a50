"""What the fleet notices for the history, and what can be wrong with a node's card."""

from __future__ import annotations

from enum import Enum, auto
from typing import NamedTuple


class Session(NamedTuple):
    connected: bool
    reason: str


class Gap(NamedTuple):
    """Between two sequence numbers."""

    before: int
    after: int


class Dropped(NamedTuple):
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


News = Session | Gap | Dropped | Offline | Reboot | TwoAgents | Arrival


class Flaw(Enum):
    TOO_LARGE = auto()
    NO_ADDRESS = auto()
    SCOPED = auto()
    UNREACHABLE = auto()
    NO_ENDPOINT = auto()
    NO_HOST_NAME = auto()
    BAD_KEY = auto()


class Invalid(ValueError):
    """`value`: the address, name, path or limit concerned."""

    def __init__(self, flaw: Flaw, value: object = "") -> None:
        super().__init__(flaw, value)
        self.flaw, self.value = flaw, str(value)


class Ignored(NamedTuple):
    """A path's endpoint or, without one, a LAN address."""

    path: str
    error: Invalid
    endpoint: str | None = None


class Taken(NamedTuple):
    """An address or key that another node has."""

    owner: str
    claim: str


CardFault = Invalid | Ignored | Taken
