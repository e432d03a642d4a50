"""Defines a row of the table of faults."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final, Generic, NamedTuple, TypeVar

from vagus_faults.observation import Observation
from vagus_protocol.severity import Severity

F = TypeVar("F")
# Decides from the subjects of two faults whether the first can cause the second.
Relation = Callable[[str, str], bool]

# Consequences that other detectors find: the Kubernetes Node is NotReady, the node's etcd member is missing, and a load
# spike consists of tasks that wait for memory.
NOT_READY: Final = "kubelet"
ETCD_MEMBER: Final = "etcd-member"
THRASHING_LOAD: Final = "thrashing-load"
# Some measurements need up to this many seconds after a restart of the agent or the controller.
WARM_UP_S: Final = 300.0
# A fault that a boot has erased ends within this many seconds of it, even on a node that reports rarely.
_JUST_BOOTED_S: Final = 900.0


class Timing(NamedTuple):
    """When a condition becomes a fault, and when that fault ends.

    A fault begins after `hold_s` seconds of evidence, and ends after `clear_s` seconds without any. The default hold
    outlasts the restart of a service during a package upgrade. From `notice_s` on, the page shows the condition as
    information.

    Time without the condition normally takes evidence away, so a service that works for a moment between two crashes
    still becomes a fault. If the condition `comes_and_goes`, a gap of up to `clear_s` counts as evidence instead.
    """

    hold_s: float = 120.0
    clear_s: float = 60.0
    notice_s: float | None = None
    comes_and_goes: bool = False
    # Most conditions are normal while a machine mounts its disks and starts its services.
    counts_during_boot: bool = False


LASTING: Final = Timing()
AT_ONCE: Final = Timing(hold_s=0.0)
WHILE_REPORTED: Final = Timing(hold_s=0.0, clear_s=0.0)


def always(_cause: str, _effect: str) -> bool:
    return True


def same_subject(cause: str, effect: str) -> bool:
    return cause == effect


def lacks_metrics(seen: Observation, _subject: str) -> bool:
    return seen.system is None


def has_just_booted(seen: Observation) -> bool:
    return seen.system is not None and 0 < seen.system.uptime_s < _JUST_BOOTED_S


def never(_seen: Observation, _subject: str) -> bool:
    return False


@dataclass(frozen=True, kw_only=True, eq=False)
class FaultSpec(Generic[F]):
    """One fault that vagus looks for on every machine.

    Several rows can share a code, such as a unit that has failed and one that keeps restarting. They then describe the
    same fault, and the first row whose condition holds applies. `variants.py` tells them apart for Ignore.
    """

    code: str
    # The condition. It yields the subject and the facts of each occurrence.
    find: Callable[[Observation], Iterable[tuple[str, F]]]
    facts: type[F]
    # The subject, if it is a word such as "power" and not the name of a unit or a disk. Rules accept these words.
    fixed_subject: str = ""
    # Whether the condition cannot be checked for a subject now. An open fault does not end then.
    is_hidden: Callable[[Observation, str], bool] = lacks_metrics
    # Whether the subject has stopped being watched. An open fault then ends at once, but not as a recovery.
    is_unwatched: Callable[[Observation, str], bool] = never
    # Whether the owner has removed or changed the subject, which ends an open fault in the same way.
    is_removed: Callable[[Observation, str], bool] = never
    # Whether the subject is absent or stopped. That is often brief, so the fault ends as usual, but not as a recovery.
    is_gone: Callable[[Observation, str], bool] = never
    # Whether a boot may have erased the evidence. The fault then ends as usual, but not as a recovery.
    is_forgotten: Callable[[Observation, str], bool] = never
    # Whether the condition now counts as usual, which ends an open fault at once.
    is_accepted: Callable[[Observation, str], bool] = never
    # The key of the owner's threshold that the condition uses.
    threshold: str = ""

    timing: Timing = LASTING
    # Returns the hold time for a subject that needs less evidence or must wait for more, or None.
    shorter_hold: Callable[[Observation, str], float | None] | None = None
    # Returns for how many seconds there was evidence before `find` yielded a subject. The fault is dated back by that.
    earlier_s: Callable[[Observation, str, F], float] | None = None
    severity: Severity = Severity.WARNING
    # Whether the owner has made the subject critical.
    is_critical: Callable[[F], bool] | None = None
    # The code of a milder stage of the same fault. A disk that fills up completely keeps its incident.
    stage_of: str = ""

    # `title` and `recovery` are templates with {node} and {subject}. The other texts are clauses that repeat neither.
    title: str
    recovery: str
    # Returns a title that says more than the template, or "".
    exact_title: Callable[[F], str] | None = None
    detail: Callable[[F], str] | None = None
    impact: str = ""
    remedy: Callable[[F], str]
    # Returns a further sentence of advice for a subject that depends on the rest of the node, or "".
    more_remedy: Callable[[Observation, str], str] | None = None
    # Whether the remedy is carried out on the node. Its text then starts with "On NODE,".
    is_remedy_local: bool = True
    # Whether a restart of tailscaled can end the fault. If vagus plans one, the plan replaces the remedy.
    ends_with_repair: bool = False

    # Whether the condition can be intended. The first notification then says how to ignore it.
    can_be_harmless: bool = False
    # False if the fault gets one notification and no reminders.
    has_reminders: bool = True
    # Whether a node's faults with this code often have one cause, and so begin and end in a shared notification.
    comes_in_groups: bool = False

    # The codes of the faults that this one can cause. They join its incident, and send no notification of their own.
    explains: Mapping[str, Relation] = field(default_factory=dict)
    # Whether those consequences can begin at any time while the fault lasts, and not only soon after it began.
    has_late_effects: bool = False
    # Whether the fault also explains any check of its node that began to fail at the same time.
    stops_a_server: bool = False
    # Whether the fault also explains any service, container or check of its node that failed at the same time.
    takes_data_away: bool = False
    # False for a fault that can stay open for days and has nothing to do with the release.
    blocks_upgrade: bool = False

    @property
    def family(self) -> str:
        """The code that all stages of the fault share."""
        return self.stage_of or self.code
