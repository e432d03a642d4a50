"""Whether nodes report, and whether the controller can hear them."""

from __future__ import annotations

from enum import Enum, StrEnum, auto
from typing import Literal, NamedTuple

from vagus_controller.core.detect.facts.certificates import Expiring
from vagus_protocol.messages import LinkState


class State(StrEnum):
    FRESH = "fresh"
    LATE = "late"
    OFFLINE = "offline"
    CUT_OFF = "cut off"
    DOWN = "node down"
    UNKNOWN = "unknown"
    REBOOTED = "rebooted"
    CLONED = "cloned"
    DUPLICATE = "duplicate"


class Contact(Enum):
    NEVER_CONNECTED = auto()
    DISCONNECTED = auto()
    SETTLING = auto()
    MASS_SILENCE = auto()
    CONNECTED = auto()


class Observer(NamedTuple):
    """`session`: what the MQTT client last reported. `silent`: nodes that fell silent at once, of `total`."""

    contact: Contact
    lasted_s: float = 0.0
    session: str = ""
    silent: tuple[str, ...] = ()
    total: int = 0
    expired: Expiring | None = None


class Sighting(NamedTuple):
    """A peer's view of one path to a node. `stale`: not probed since the node fell silent."""

    path: str
    state: LinkState
    stale: bool
    answered_s: float | None


class Witness(NamedTuple):
    name: str
    paths: tuple[Sighting, ...]


class Duplicate(NamedTuple):
    node: str
    two_machines: bool


class Rebooted(NamedTuple):
    away_s: float


class Cloned(NamedTuple):
    others: tuple[str, ...]


class Overdue(NamedTuple):
    """`silent_s`: None if it never reported. `waiting`: why it is not judged yet."""

    silent_s: float | None
    interval_s: float
    waiting: Literal["agent", "session", "controller"] | None = None
    lost_connection: bool = False
    witnesses: tuple[Witness, ...] = ()


Detail = Duplicate | Rebooted | Cloned | Overdue | None
