"""Compares the delivered notifications with the true state of the machines. It sees nothing else of the controller.

A fault is *visible* while the controller runs, its node and most of the fleet report, its symptom can be read, and the
channel works. Each deadline counts only unbroken visible time, so a restart or a silent node starts it again.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from math import inf
from typing import Final, NamedTuple

from sim.machines.controller import REPEAT_S
from sim.machines.schedule import CHECKED, CHECKER, KINDS, LOOPS, NODES, STEP_S
from vagus_controller.core.notifications.notification import Notification
from vagus_lab.offline.notifications import NOON

CHECKS: Final = {
    "missed-fault": "A lasting fault is notified by name, unless a fault that the owner knows of explains it.",
    "missed-reminder": "A fault is notified again after `repeat_s`, unless it was itself acknowledged.",
    "false-recovery": "No fault is reported as over while it continues, or while it cannot be checked.",
    "missed-recovery": "A fault that has ended is reported as over. Otherwise, silence would pass the check above.",
}

# Seconds that a notification may take beyond a fault's hold time: 30 for the agent's next poll, and 30 to be grouped.
_DELAY_S: Final = 60
# A recovery needs a minute without the symptom. A poll or an intermittent symptom can hide half of that minute.
_MIN_ABSENCE_S: Final = 30
# A consequence must be notified this many seconds after its cause has visibly ended.
_OUTLASTS_S: Final = 240
# A recovery takes up to 15 minutes for a fault that keeps coming back, after up to 10 minutes for its symptom to fade.
_RECOVERY_S: Final = 1500
# An agent remembers restarts for an hour, and a new agent may need that hour to rule out a loop.
_LOOP_RECOVERY_S: Final = 3600 + _RECOVERY_S
# A recurring fault ends once it has stayed away for at most this many of the gaps between its beginnings.
_RECURRING_GAPS: Final = 16
# A consequence begins at most this many seconds before its cause is seen, and after it.
_HOLD_S, _EXPLAINS_WITHIN_S = 120, 1800
# The faults of a node's first minute may wait for each other until this many seconds after it has joined.
_JOINING_S, _SUMMARY_S = 60, 330

# Each of these codes is a stage of another fault.
_SAME_FAULT: Final = {"low-disk-space": "full-disk", "thermal-throttling": "high-temperature"}
_SERVICES: Final = ("failed-service", "failing-check", "kubernetes-api-failure")
# The codes that each kind of fault may explain on its node.
_EXPLAINS: Final = {
    "disk-full": (*_SERVICES, "kubernetes-pressure", "unwritable-disk"),
    **dict.fromkeys(("disk-low", "inodes-low"), ("kubernetes-pressure",)),
    "read-only": (*_SERVICES, "disk-errors", "unwritable-disk"),
    "systemd-hangs": ("unknown-service-state",),
    "unmounted": _SERVICES,
    "unit-stops": ("kubernetes-api-failure",),
    "conntrack": ("failing-check", "kubernetes-api-failure", "dns-failure"),
    "dns": ("failing-check", "kubernetes-api-failure", "no-coordination-server"),
}
# If several nodes lose one of these servers, the notification about one node names the others.
_SHARED: Final = ("dns-failure", "kubernetes-api-failure", "no-coordination-server")
# These codes mean that vagus cannot check something. They get one notification and no reminders.
_WITHOUT_REMINDERS: Final = ("blind-spot", "unknown-service-state")
_WITH_SUBJECT: Final = {kind.code for kind in KINDS.values() if kind.subject}


class FaultId(NamedTuple):
    node: str
    code: str
    subject: str

    def __str__(self) -> str:
        return f"{self.node}/{self.code}:{self.subject}"


def fault_id(node: str, code: str, subject: str) -> FaultId:
    if subject == KINDS["peer-check-fails"].subject:
        # While the checked node is silent, the same failing check is listed under the node that runs it.
        node = CHECKED
    return FaultId(node, _SAME_FAULT.get(code, code), subject if code in _WITH_SUBJECT else "")


def may_explain(cause: str, effect: str) -> bool:
    """Return whether a fault with the code `cause` can have a consequence with the code `effect`."""
    return any(KINDS[kind].code == cause and effect in effects for kind, effects in _EXPLAINS.items())


class Moment(NamedTuple):
    """One step of a run. `active` has each node's kinds of fault and event, and `acknowledged` has (node, kind).

    The nodes in `starting` have just booted or started their agent, so their reports need not count yet.
    """

    at: int
    active: Mapping[str, frozenset[str]]
    is_watching: bool
    can_deliver: bool
    reporting: frozenset[str]
    starting: frozenset[str]
    acknowledged: Sequence[tuple[str, str]]
    notifications: Sequence[Notification]


class Failure(NamedTuple):
    check: str
    fault: FaultId
    at: int

    def __str__(self) -> str:
        return f"{self.check}: {self.fault} at {self.at} s. {CHECKS[self.check]}"


@dataclass
class _History:
    """What is true of one fault, and what the owner has been told about it."""

    kinds: list[str]
    # The kinds that are active now, and the seconds for which each has been visible.
    visible_s: dict[str, int] = field(default_factory=dict)
    # The kinds that have been active since the fault began.
    seen: set[str] = field(default_factory=set)
    # Seconds for which the fault has been checked and absent: since it was last active, and without a break.
    absent_s: int = 0
    unbroken_absent_s: int = 0
    # Whether the fault was absent for long enough to end, and has not been back for long enough to be found again.
    was_over: bool = True
    is_notified: bool = False
    # The incident of the last notification that was only about this fault. Its end reads as the end of the fault.
    incident: int | None = None
    # Seconds for which the controller has run since it last named the fault.
    unmentioned_s: int = 0
    # Seconds since another fault last explained this one.
    unexplained_s: int = _OUTLASTS_S
    # When the fault began, when the owner learned of it or of its cause, and when the owner acknowledged it.
    began_at: float = inf
    known_at: float = inf
    acknowledged_at: float = inf
    # The beginning of each occurrence, and whether the owner has been told that the fault keeps returning.
    beginnings: list[int] = field(default_factory=list)
    is_recurring: bool = False
    was_acknowledged: bool = False

    @property
    def is_reminder_due(self) -> bool:
        # An acknowledgement also holds for the repeats of a recurring fault.
        is_acknowledged = self.acknowledged_at < inf or (self.is_recurring and self.was_acknowledged)
        return self.unmentioned_s > REPEAT_S + _DELAY_S and not is_acknowledged

    @property
    def recovery_s(self) -> int:
        gap_s = max((b - a for a, b in pairwise(self.beginnings)), default=0) if self.is_recurring else 0
        return (_LOOP_RECOVERY_S if self.seen & LOOPS.keys() else _RECOVERY_S) + _RECURRING_GAPS * gap_s

    @property
    def is_due(self) -> bool:
        return any(seconds > KINDS[kind].hold_s + _DELAY_S for kind, seconds in self.visible_s.items())


class _Judge:
    def __init__(self) -> None:
        self._faults: dict[FaultId, _History] = {}

    def step(self, moment: Moment) -> Iterator[tuple[str, FaultId]]:
        for node, kinds in moment.active.items():
            for kind in kinds & KINDS.keys():
                self._history(fault_id(node, *KINDS[kind][:2]))
        for fault, history in self._faults.items():
            self._observe(fault, history, moment)
        for node, kind in moment.acknowledged:
            history = self._history(fault_id(node, *KINDS[kind][:2]))
            history.acknowledged_at = min(history.acknowledged_at, moment.at)
            history.was_acknowledged = True
        for notification in moment.notifications:
            yield from self._read(notification)
        for fault, history in self._faults.items():
            history.unexplained_s = 0 if self._is_explained(fault) else history.unexplained_s + STEP_S
            if history.is_notified or (history.visible_s and not history.unexplained_s):
                history.known_at = min(history.known_at, moment.at)
            awaits_summary = history.began_at <= _JOINING_S and moment.at <= _SUMMARY_S + _DELAY_S
            if history.is_due and history.unexplained_s > _OUTLASTS_S and not awaits_summary:
                if not history.is_notified:
                    yield "missed-fault", fault
                elif history.is_reminder_due and fault.code not in _WITHOUT_REMINDERS:
                    yield "missed-reminder", fault
            if history.is_notified and history.unbroken_absent_s > history.recovery_s:
                yield "missed-recovery", fault

    def _history(self, fault: FaultId) -> _History:
        if fault not in self._faults:
            kinds = [name for name, kind in KINDS.items() if fault_id(fault.node, *kind[:2]) == fault]
            self._faults[fault] = _History(kinds)
        return self._faults[fault]

    def _observe(self, fault: FaultId, history: _History, moment: Moment) -> None:
        active = moment.active[fault.node]
        is_checked = moment.is_watching and fault.node in moment.reporting
        is_checked &= not any(KINDS[kind].hidden_by in active for kind in history.kinds)
        if fault.code == "kubernetes-pressure":
            is_checked &= any("api" not in moment.active[node] for node in moment.reporting)
        if fault.subject == KINDS["peer-check-fails"].subject:
            is_checked &= CHECKER in moment.reporting
        # A controller that has lost contact with most of the fleet announces only that.
        can_notify = moment.can_deliver and 2 * len(moment.reporting) > len(NODES)
        is_visible = is_checked and can_notify and fault.node not in moment.starting
        before = history.visible_s
        history.visible_s = {
            kind: (before.get(kind, 0) + STEP_S) * is_visible for kind in history.kinds if kind in active
        }
        history.unmentioned_s += STEP_S * moment.is_watching
        if history.visible_s:
            if not before:
                history.beginnings.append(moment.at)
            if history.was_over and not history.is_notified:
                history.began_at, history.known_at, history.seen = moment.at, inf, set()
            history.seen.update(history.visible_s)
            history.absent_s = history.unbroken_absent_s = 0
            history.was_over &= history.is_notified and not history.is_due
        else:
            history.absent_s += STEP_S * is_checked
            history.unbroken_absent_s = (history.unbroken_absent_s + STEP_S) * is_visible
            history.was_over |= history.absent_s >= _MIN_ABSENCE_S

    def _read(self, notification: Notification) -> Iterator[tuple[str, FaultId]]:
        named, recovered = set(_parse(notification.faults)), set(_parse(notification.recovered))
        if notification.what == "over":
            recovered |= {fault for fault, history in self._faults.items() if history.incident == notification.incident}
        elif notification.what == "summary":
            # The summary after a crash lists all that is open, so a fault that it leaves out reads as over.
            recovered |= {fault for fault, history in self._faults.items() if history.is_notified}
        for fault in sorted(recovered - named):
            history = self._history(fault)
            # Accept a delayed recovery if the fault returned after it was queued, and no new alert is due yet.
            has_returned_since = any(NOON + at > (notification.at or inf) for at in history.beginnings)
            if not history.was_over and (history.is_due or not has_returned_since):
                yield "false-recovery", fault
            if notification.what == "update" and notification.times > 0 and not named:
                # This says that the fault keeps coming back, and that only worse or longer repeats will be reported.
                history.is_recurring, history.unmentioned_s = True, 0
                continue
            history.is_notified, history.known_at, history.acknowledged_at = False, inf, inf
            history.incident, history.is_recurring = None, False
        for fault in named:
            history = self._history(fault)
            history.is_notified, history.unmentioned_s = True, 0
            history.is_recurring |= notification.times > 0
            if len(named) == 1:
                history.incident = notification.incident or history.incident

    def _is_explained(self, fault: FaultId) -> bool:
        effect = self._faults[fault]
        for other, cause in self._faults.items():
            if other == fault or cause.unbroken_absent_s > _OUTLASTS_S:
                continue
            is_pending = any(cause.visible_s.values()) and not cause.is_due and cause.began_at <= effect.began_at
            if fault.code in _SHARED and other.code == fault.code and (cause.is_notified or is_pending):
                return True
            if cause.known_at == inf:
                continue
            is_in_time = cause.began_at - _HOLD_S <= effect.known_at
            is_in_time &= effect.began_at <= min(cause.known_at + _EXPLAINS_WITHIN_S, cause.acknowledged_at)
            if other.node == fault.node and is_in_time and any(fault.code in _EXPLAINS.get(k, ()) for k in cause.seen):
                return True
        return False


def _parse(keys: Sequence[str] | Mapping[str, str]) -> Iterator[FaultId]:
    """Yield the faults of machines among the keys of a notification, which read "machine:NODE/CODE:SUBJECT"."""
    for key in keys:
        kind, _, rest = key.partition(":")
        node, _, rest = rest.partition("/")
        if kind == "machine" and node in NODES:
            code, _, subject = rest.partition(":")
            yield fault_id(node, code, subject)


def judge(moments: Sequence[Moment]) -> list[Failure]:
    """Check the invariants at every moment of a run. Return the first violation of each one for each fault."""
    state = _Judge()
    failures: dict[tuple[str, FaultId], Failure] = {}
    for moment in moments:
        for check, fault in state.step(moment):
            failures.setdefault((check, fault), Failure(check, fault, moment.at))
    return list(failures.values())
