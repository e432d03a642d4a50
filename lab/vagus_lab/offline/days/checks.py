"""Compares the owner's messages with what really happened.

The limits here and in `schedule.FAULTS` say what an owner expects. None of them comes from the controller's code.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from itertools import pairwise
from statistics import mean
from typing import Final, NamedTuple

from vagus_lab.offline.days import schedule
from vagus_lab.offline.days.inbox import Cause, Message
from vagus_lab.offline.days.schedule import DAY, ETCD, FAULTS, HOUR, LOAD, MINUTE, REACH, Scenario, clock
from vagus_lab.soak.schedule import TimedFault

# In a fleet of monitored nodes, a node gets this long to return, and a message this long to collect other nodes.
_RETURN_S, _SHARING_S = 5 * MINUTE, 2 * MINUTE
_SENDING_S: Final = 30
# Nothing is expected for this long after a boot or a start of the controller.
_START_S: Final = 3 * MINUTE
# An outage or a pause is clearly longer than others if it lasts this many times as long.
_CLEARLY: Final = 3
# A run of occurrences may send two alerts with their recoveries, the news that the fault recurs, and its end.
_PER_RUN: Final = 6
# A worsening, or a pause that looks like the end, may send another alert and another recovery.
_PER_CHANGE: Final = 2
# Apart from reminders, a cause sends at most this many messages in a day, and `_PER_CHANGE` more for each worsening.
_PER_DAY: Final = 13
# After this many alerts in a day, the same worse fault needs no further one while the owner believes that it lasts.
_NEWS_PER_DAY: Final = 4
# A fault that has stayed away for longer may begin a new run.
_REMEMBERED_S: Final = 2 * DAY


class Failure(NamedTuple):
    at: float
    check: str
    cause: Cause
    detail: str

    def __str__(self) -> str:
        return f"{clock(self.at)} {self.check}: {self.cause}: {self.detail}"


class _Story(NamedTuple):
    """The faults and the messages of one cause, oldest first."""

    scenario: Scenario
    cause: Cause
    faults: Sequence[TimedFault]
    messages: Sequence[Message]

    def deadline(self, fault: TimedFault, lasted_s: float) -> float | None:
        """Return when a message is due that needs `lasted_s` of unbroken evidence, or None if the fault ends first."""
        hides_node = () if self.cause.topic == REACH else schedule.NO_POWER | schedule.NO_LINE
        sending_s = _SENDING_S if self.scenario.fails_over else _SHARING_S
        since = fault.start
        for event in self.scenario.events:
            hides = event.kind in schedule.CONTROLLER_DOWN or (
                event.kind in hides_node and self.cause.node in event.nodes
            )
            if hides and event.start < since + lasted_s + sending_s:
                since = max(since, event.end + _START_S)
        due = since + lasted_s + sending_s
        return due if since + lasted_s <= fault.end and due <= self.scenario.seconds else None

    def within_s(self, fault: TimedFault) -> float:
        may_return = self.cause.topic == REACH and not self.scenario.fails_over
        return FAULTS[fault.kind].within_s + _RETURN_S * may_return

    def alerts(self, start: float, end: float) -> list[Message]:
        return [each for each in self.messages if each.is_alert and start <= each.at <= end]

    def is_open(self, at: float) -> bool:
        """Return whether the owner's latest message says that something is wrong."""
        latest = next((each for each in reversed(self.messages) if each.at <= at), None)
        return latest is not None and (latest.is_alert or latest.what == "lasts")

    def is_ignored(self, fault: TimedFault, at: float) -> bool:
        taps = (each for each in self.scenario.events if each.kind == schedule.IGNORE and each.start <= at)
        return fault.kind == "disk-low" and any(self.cause.node in each.nodes for each in taps)

    def longest_before(self, fault: TimedFault) -> int:
        earlier = (each for each in self.faults if each.start < fault.start and each.kind != "tailscale-down")
        return max((each.seconds for each in earlier), default=0)


_Findings = Iterator[tuple[float, str]]


def _missed_fault(story: _Story) -> _Findings:
    """A lasting fault is reported in time, and is not called over while it lasts."""
    for fault in story.faults:
        due = story.deadline(fault, story.within_s(fault))
        if due is None or FAULTS[fault.kind].is_news or story.is_ignored(fault, due):
            continue
        may_end_early = story.cause.topic == LOAD or story.is_ignored(fault, fault.end)
        # A fault that ends before its alert is due may be reported by its recovery alone.
        is_mentioned = fault.end < due and any(fault.end <= each.at <= due + 10 * MINUTE for each in story.messages)
        if not (story.is_open(due) or story.alerts(fault.start, due) or is_mentioned):
            yield due, f"{fault} is not reported"
        elif due < fault.end and not (story.is_open(fault.end) or may_end_early):
            yield fault.end, f"{fault} was reported as over"


def _missed_recurrence(story: _Story) -> _Findings:
    """Faults that are too brief to report add up. A cause fails at most once a day."""
    seen = [fault for fault in story.faults if story.deadline(fault, 0) is not None]
    failed_at = -DAY
    for fault in seen:
        times = sum(each.kind == fault.kind and fault.start - DAY < each.start <= fault.start for each in seen)
        due = fault.end + 10 * MINUTE
        is_due = times >= FAULTS[fault.kind].adds_up_at and failed_at + DAY <= due <= story.scenario.seconds
        if is_due and not (story.is_open(due) or story.alerts(fault.start - DAY, due)):
            failed_at = due
            yield due, f"{fault.kind} has happened {times} times in a day"


def _missed_worsening(story: _Story) -> _Findings:
    """A worse fault or a clearly longer outage gets an alert of its own, whatever the owner has settled."""
    for fault in story.faults:
        kind, lasted_s = FAULTS[fault.kind], story.within_s(fault)
        repeats = sum(each.kind == fault.kind and fault.start - DAY < each.start < fault.start for each in story.faults)
        if kind.is_news and repeats >= _NEWS_PER_DAY and story.is_open(fault.start):
            continue
        if kind.topic == REACH and kind.is_critical and (longest_s := story.longest_before(fault)):
            lasted_s += _CLEARLY * longest_s
        elif not kind.is_news:
            continue
        if (due := story.deadline(fault, lasted_s)) is not None and not any(
            each.severity == "critical" or not kind.is_critical for each in story.alerts(fault.start, due)
        ):
            yield due, f"{fault} got no {'critical ' * kind.is_critical}alert"


def _flood(story: _Story) -> _Findings:
    """The number of messages does not grow with the number of occurrences."""
    if not story.faults:
        return
    gaps = [later.start - earlier.end for earlier, later in pairwise(story.faults)]
    runs = 1 + sum(gap > _REMEMBERED_S for gap in gaps)
    pauses = sum(_CLEARLY * mean(gaps[:index]) < gap <= _REMEMBERED_S for index, gap in enumerate(gaps) if index)
    worsenings = sum(
        FAULTS[fault.kind].is_news or fault.seconds > max(2 * story.longest_before(fault), story.within_s(fault))
        for fault in story.faults[1:]
    )
    allowed = min(_PER_RUN * runs + _PER_CHANGE * (pauses + worsenings), _PER_CHANGE * len(story.faults) + 1)
    sent = [each for each in story.messages if each.what != "lasts"]
    if len(sent) > allowed:
        yield sent[allowed].at, f"{len(sent)} messages about {len(story.faults)} faults; {allowed} are allowed"


def _daily_bound(story: _Story) -> _Findings:
    """However serious a fault is, it sends few messages in a day unless it becomes a different or a longer one."""
    sent = [each for each in story.messages if each.what != "lasts"]
    worsenings = [
        fault.start
        for index, fault in enumerate(story.faults)
        if index
        and (
            all(each.kind != fault.kind for each in story.faults[:index])
            or fault.seconds > 2 * story.longest_before(fault)
        )
    ]
    for message in sent:
        count = sum(message.at - DAY < each.at <= message.at for each in sent)
        if count > _PER_DAY + _PER_CHANGE * sum(message.at - DAY < at <= message.at for at in worsenings):
            yield message.at, f"{count} messages in a day"
            return


def _nagging(story: _Story) -> _Findings:
    """An acknowledgement stops the reminders until the next alert. After a day, a warning gets one reminder a day."""
    acknowledged = [each.start for each in story.scenario.events if each.kind == schedule.ACKNOWLEDGE]
    for previous, message in pairwise(story.messages):
        if message.what != "lasts":
            continue
        alerted_at = max((each.at for each in story.alerts(0, message.at)), default=0.0)
        if any(alerted_at < at < message.at for at in acknowledged):
            yield message.at, "a reminder follows the acknowledgement"
        elif message.severity == "warning" and alerted_at + DAY <= previous.at > message.at - DAY + HOUR:
            yield message.at, "a warning has two reminders in a day"


def _false_alarm(story: _Story) -> _Findings:
    """Planned events and healthy nodes send nothing."""
    for message in story.alerts(0, story.scenario.seconds):
        if not any(fault.start <= message.at <= fault.end + DAY for fault in story.faults):
            yield message.at, message.title


MISSES: Final[dict[str, Callable[[_Story], _Findings]]] = {
    "missed-fault": _missed_fault,
    "missed-recurrence": _missed_recurrence,
    "missed-worsening": _missed_worsening,
}
CHECKS: Final = {
    **MISSES,
    "flood": _flood,
    "daily-bound": _daily_bound,
    "nagging": _nagging,
    "false-alarm": _false_alarm,
}


def faults_by_cause(scenario: Scenario) -> dict[Cause, list[TimedFault]]:
    faults = defaultdict(list)
    for event in scenario.events:
        if (kind := FAULTS.get(event.kind)) and event.start < scenario.seconds:
            for node in ("",) if kind.topic == ETCD else event.nodes:
                faults[Cause(node, kind.topic)].append(event)
    return dict(faults)


def judge(scenario: Scenario, messages: Sequence[Message]) -> list[Failure]:
    scenario = scenario._replace(events=sorted(scenario.events, key=lambda event: event.start))
    faults = faults_by_cause(scenario)
    failures = []
    for cause in set(faults).union(*(each.causes for each in messages)):
        story = _Story(scenario, cause, faults.get(cause, ()), [each for each in messages if cause in each.causes])
        failures += [Failure(at, name, cause, detail) for name, check in CHECKS.items() for at, detail in check(story)]
    return sorted(failures)
