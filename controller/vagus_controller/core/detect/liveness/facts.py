"""Data types for findings about silent nodes and about the controller's own broker connection."""

from __future__ import annotations

from enum import Enum, StrEnum, auto
from typing import Literal, NamedTuple

from vagus_controller.core.detect.certificates.facts import ExpiringCertificate
from vagus_controller.core.fleet.line import LineIndicator
from vagus_protocol.messages import LinkState


class LivenessState(StrEnum):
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
    OFFLINE = auto()
    MASS_SILENCE = auto()
    # Some of the silent nodes are back, and the others still have time to follow.
    RECONNECTING = auto()
    # The controller's home has lost its line, but no node is silent because of that.
    NO_LINE = auto()
    CONNECTED = auto()


class ControllerContact(NamedTuple):
    """Describes whether the controller can receive the nodes' reports.

    `session` is the last status text from the MQTT client. `silent` lists the nodes that stopped reporting at the same
    time. `total` is the number of nodes that were reporting before then. `home` is their shared home, if any.
    """

    contact: Contact
    lasted_s: float = 0.0
    session: str = ""
    silent: tuple[str, ...] = ()
    total: int = 0
    home: str = ""
    # Whether the controller's machine is known to reach the internet, and whether peers still reach all silent nodes.
    is_online: bool = False
    are_reached: bool = False
    expired: ExpiringCertificate | None = None
    # Without the line: the indicators that show it, and whether the silent nodes are on the controller's own LAN.
    indicators: tuple[LineIndicator, ...] = ()
    has_lost_lan: bool = False
    # The only node that still reports then, which is the controller's own machine.
    host: str = ""


class PathObservation(NamedTuple):
    """A peer's view of one path to a node. `stale` is true if the path was not probed since the node went silent."""

    path: str
    state: LinkState
    stale: bool
    answered_s: float | None
    # For how long the machine has been answering pings, although its agent answers no probes.
    pinged_s: float | None = None


class PeerObservation(NamedTuple):
    name: str
    paths: tuple[PathObservation, ...]


class Duplicate(NamedTuple):
    node: str
    two_machines: bool


class Rebooted(NamedTuple):
    away_s: float


class Cloned(NamedTuple):
    others: tuple[str, ...]


class Overdue(NamedTuple):
    """A node whose report is overdue.

    `silent_s` is the time since the last report, or None if no report is known. `waiting` is the reason why
    the node cannot be judged yet:

    - "agent": the node's agent has only just started.
    - "session": the wait for a report has only just begun, for example after the controller reconnected.
    - "controller": the controller itself is not in contact with the fleet.
    """

    silent_s: float | None
    interval_s: float
    waiting: Literal["agent", "session", "controller"] | None = None
    lost_connection: bool = False
    witnesses: tuple[PeerObservation, ...] = ()
    # True if the node knows none of its witnesses. Even a running agent then ignores their probes.
    has_only_new_witnesses: bool = False
    is_frugal: bool = False
    # True if an earlier run of the controller knew the node.
    is_known: bool = False

    @property
    def answers_pings(self) -> bool:
        return any(path.pinged_s is not None for peer in self.witnesses for path in peer.paths)


LivenessDetail = Duplicate | Rebooted | Cloned | Overdue | None
