"""Data types that describe an incident. Notifications and timelines are built from these types."""

from __future__ import annotations

from enum import Enum, auto
from typing import Literal, NamedTuple, TypeVar

from msgspec import Struct, field
from msgspec.structs import replace

from vagus_controller.core.assessment.kinds import MACHINE_KINDS
from vagus_controller.core.assessment.problem import Key, PairTraffic, nodes_of
from vagus_controller.core.detect.subject import LinkId, Subject, as_link, parse_key
from vagus_controller.core.detect.verdict import Facts
from vagus_controller.core.fleet.unprotected import UnprotectedAt
from vagus_controller.core.incidents.occurrences import OccurrenceSeries, Repeat
from vagus_controller.models.records import CauseView, IncidentView, Severity

NotificationKind = Literal["began", "worse", "back", "update", "lasts", "over", "summary"]
S = TypeVar("S", bound=Struct)


def project(source: Struct, target: type[S], /, **fields: object) -> S:
    """Build a `target` from `fields`. Its other fields come from those of `source` that have the same name."""
    shared = set(target.__struct_fields__).intersection(source.__struct_fields__)
    return target(**{name: getattr(source, name) for name in shared} | fields)


class IncidentFault(Struct, frozen=True, gc=False):
    """An ongoing problem of one node, one link or the quorum, with the details that notifications need.

    - `grade` is a short summary of the problem, such as "down". A change in `grade` is worth a notification.
    - `lingers` is true if the problem is measured over minutes and therefore clears slowly.
    - `in_use` is true for a link that carries traffic.
    - `is_obvious` is true if the problem is too obvious to list, like a dead link of a dead node.
    - `began` is the monotonic time at which the problem started.
    - `severity` and `traffic` come from the assessment, and are out of date unless `measured` is true.
    - `rated_at`, `can_be_blip` and `is_planned` decide when the problem is old enough to report (see `wait.py`).
    """

    kind: str
    about: Subject
    state: str
    grade: str
    lingers: bool
    is_cause: bool
    in_use: bool
    is_obvious: bool
    began: float
    facts: Facts
    severity: Severity
    measured: bool
    rated_at: float
    can_be_blip: bool
    is_planned: bool = False
    isolated: tuple[str, ...] = ()
    is_evidence: bool = False
    traffic: PairTraffic | None = None

    @property
    def key(self) -> Key:
        return self.kind, self.about

    @property
    def subject(self) -> str:
        return str(self.about)

    @property
    def nodes(self) -> tuple[str, ...]:
        return nodes_of(self.key)

    @property
    def link(self) -> LinkId:
        return as_link(self.about)


class RestartNote(Struct, frozen=True, gc=False):
    """The result of the latest restart of a node's tailscaled. `state` is that of a `RestartView`.

    `is_final` is false if vagus plans another attempt. The owner is then notified only after that attempt.
    """

    node: str
    state: str
    text: str
    advice: str
    is_final: bool

    @property
    def key(self) -> str:
        return f"restart:{self.node}:{self.state}"


class IncidentReport(IncidentView, frozen=True, kw_only=True):
    """An `IncidentView` with the extra data that notifications need.

    `faults` holds all ongoing problems, with keys of the form "kind:subject". An `IncidentView` lists only the first
    few problems. `harmless` is true for a load spike that has affected neither etcd nor a link. `moved` is true if
    traffic left its primary path during the incident. `ending` says how the cause ended, once no problem is left.

    `lost` is the forwarded traffic that the incident's moves have cut. `awaiting` names the pairs whose move needs an
    operator's approval. `as_of` is the monotonic time at which the report was made.
    """

    faults: dict[str, IncidentFault]
    harmless: bool
    # The problems of the cause's links that the title does not name.
    other_links: tuple[str, ...] = ()
    spike_causes: tuple[str, ...] = ()
    moved: bool = False
    ending: str = ""
    lost: tuple[UnprotectedAt, ...] = ()
    awaiting: tuple[str, ...] = ()
    as_of: float | None = None
    # Whether the traffic of the whole fleet is known to arrive.
    traffic_flows: bool = False
    # The last monotonic time at which the incident was critical.
    critical_at: float | None = None
    is_due_to_reboot: bool = False
    # False if the incident ends without evidence of a recovery, for example because a threshold was removed.
    recovered: bool = True
    # Whether the cause was an event, such as an OOM kill, that has ended only by not happening again.
    went_quiet: bool = False
    end_is_unseen: bool = False
    # The keys of the problems that have ended without being seen to recover.
    unrecovered: tuple[str, ...] = ()
    # The keys of the problems that have moved to other incidents.
    moved_out: tuple[str, ...] = ()
    # Whether all of the incident's problems, including the ended ones, may have been blips.
    can_be_blip: bool = False
    # The ongoing occurrence, if the cause has occurred before.
    repeat: Repeat | None = None
    # True between the occurrences of a recurring incident, once the last one has clearly ended.
    is_dormant: bool = False
    # For how many seconds the incident has had no active problem.
    idle_s: float = 0.0
    drops_out: bool = False
    keeps_rebooting: bool = False
    # The nodes that came back with an unexpected reboot, unless that is a fault of its own.
    crashed: tuple[str, ...] = ()
    kept_running: tuple[str, ...] = ()
    # How often the fault has become much more frequent, and the seconds since its last occurrence ended.
    worsenings: int = 0
    absent_s: float = 0.0
    # The problems that come and go while the incident's cause continues.
    relapses: dict[str, OccurrenceSeries] = field(default_factory=dict)
    # Whether the cause is a fault that its node already had when it joined the fleet.
    at_joining: bool = False
    # Whether the incident concerns only monitored nodes of a large fleet (see `peripheral.py`).
    is_peripheral: bool = False
    # The monitored nodes among those of `faults`, and the monitored nodes that the incident has cut off.
    monitored: frozenset[str] = frozenset()
    unreached: tuple[str, ...] = ()
    # The nodes whose links probably failed because the kernel killed their tailscaled for lack of memory.
    tailscale_killed_on: tuple[str, ...] = ()
    restarts: tuple[RestartNote, ...] = ()
    # Tells two faults of one kind on one machine apart, such as two full disks. `cause` is the same for both.
    cause_id: str = ""

    @property
    def exact_cause(self) -> tuple[CauseView, str]:
        return self.cause, self.cause_id

    def listed_keys(self, *, causes_only: bool = False) -> list[Key]:
        """Return the keys of `troubles`. These are stored by name, and are all that an ended incident has."""
        return [parse_key(each.kind, each.subject) for each in self.troubles if each.is_cause or not causes_only]

    @property
    def has_cause(self) -> bool:
        """Whether a problem of the cause itself continues, and not only its consequences."""
        return any(fault.is_cause for fault in self.faults.values())

    @property
    def is_about_machine(self) -> bool:
        """Whether the cause is a fault of one machine, and affects nothing beyond that node."""
        first = self.troubles[0].kind if self.troubles else ""
        is_local = all(fault.kind in MACHINE_KINDS for fault in self.faults.values())
        return (self.cause.kind, first) == ("machine", "machine") and is_local

    @property
    def is_between_occurrences(self) -> bool:
        return self.state == "open" and self.recurring and not self.faults

    @property
    def has_returned(self) -> bool:
        """Whether the cause was gone for a part of the incident's length."""
        return bool(self.reopened or self.recurring) and self.duration_s - (self.lasted_s or 0.0) > 1.0

    @property
    def unstable(self) -> list[str]:
        """The keys of the problems that keep failing briefly while the incident's cause continues."""
        return [key for key, each in self.relapses.items() if each.adds_up and each.latest[-1].is_brief]

    def aged(self, now: float) -> IncidentReport:
        """Return the report with its durations brought up to `now`. A new report is made only after a change."""
        if self.state != "open" or self.as_of is None or self.lasted_s is None:
            return self
        passed_s = now - self.as_of
        return replace(
            self,
            duration_s=self.duration_s + passed_s,
            lasted_s=self.lasted_s + passed_s,
            absent_s=self.absent_s + passed_s,
            troubles=tuple(replace(each, since_s=each.since_s + passed_s) for each in self.troubles),
            as_of=now,
        )

    def view(self) -> IncidentView:
        """Return the plain `IncidentView` that is stored and displayed."""
        return project(self, IncidentView)


class IncidentChanges(NamedTuple):
    """How an incident differs from the last notification that a channel got."""

    new: tuple[IncidentFault, ...] = ()
    # The keys of the faults that have cleared.
    recovered: tuple[str, ...] = ()
    # The keys in `recovered` that come from an earlier incident. A recovery lists them, because its title names only
    # this incident's own cause.
    recovered_earlier: tuple[str, ...] = ()
    # The keys of the approvals and diagnoses that the channel has not had yet.
    advice: frozenset[str] = frozenset()
    more_severe: bool = False
    # True if a recurring fault lasts clearly longer than usual.
    is_longer: bool = False
    # True if a recurring fault occurs much more often, or for much more of the day, than the channel knows.
    is_more_frequent: bool = False
    # True if the channel does not know yet that etcd has lost its quorum.
    quorum_lost: bool = False
    # True if the incident ended before it could be reported.
    missed: bool = False
    # The title of the last alert, which a recovery quotes.
    alert_title: str = ""
    # The restarts of tailscaled that the channel does not know of yet.
    restarts: tuple[RestartNote, ...] = ()


class Ending(Enum):
    """The reasons why a problem can end without evidence of a recovery."""

    UNCONFIGURED = auto()
    THRESHOLD_CHANGED = auto()
    IGNORED = auto()
    EASED = auto()
    REPLACED = auto()
    ACCEPTED = auto()
    HIDDEN = auto()
    FORGOTTEN = auto()
    QUIET = auto()
    PLANNED = auto()
