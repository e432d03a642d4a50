"""Lets the nodes of a large fleet share their notifications when they have the same fault.

A small fleet does so only for the faults that come from the machines' surroundings, such as heat.

Each node keeps its own incident, so acknowledgements, mutes and a channel's filters apply as usual, before this module
sees a notification. This module only decides when the notifications that are due go out together:

- The first one goes out at once. If more nodes are about to follow, it waits briefly for them.
- Later nodes are collected until the fault has stopped spreading, and then share one message.
- A reminder includes all nodes with the fault, so that their reminders stay in step.

The nodes that were reported together form a *wave*. Their recovery is held back until all have recovered. If some stay
broken, an update names the recovered and the remaining nodes.

A notification that is held back is not recorded as sent, so it is due again in the next tick, and after a restart.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final, Literal, NamedTuple

from msgspec.structs import replace

from vagus_controller.core.incidents.report import IncidentReport, NotificationKind
from vagus_controller.core.incidents.scopes import Trouble
from vagus_controller.core.incidents.shared import SharedFault, WaveMember, member_of
from vagus_controller.core.notifications.current import CurrentIncidents
from vagus_controller.models.records import Severity

# This many nodes with one fault suggest that more will follow. A critical fault of fewer nodes never waits.
_MANY: Final = 3
# A fault has stopped spreading when no node has followed for this many seconds.
_SETTLE_S: Final = 120.0
# The longest waits in seconds: of the first message for the nodes that are about to follow, and of a later node for
# its message. Longer waits mean fewer messages, but later ones.
_MAX_FIRST_WAIT_S: Final = 60.0
_MAX_LATER_WAIT_S: Final = 600.0
# A critical fault gets this share of the three times above.
_CRITICAL_SHARE: Final = 0.5
# Agents read their machines at different moments, so a pause of this many seconds does not end the first wait.
_PAUSE_S: Final = 10.0
# Faults that began within this many seconds of each other belong to one wave.
_SAME_WAVE_S: Final = 900.0
# While most of a wave is still broken, its recoveries are reported only after this many seconds.
_PARTLY_RECOVERED_S: Final = 900.0

Phase = Literal["alert", "reminder", "recovered", "closed", "resolved"]


class DueMember(NamedTuple):
    view: IncidentReport
    kind: NotificationKind
    member: WaveMember


class SharedMessage(NamedTuple):
    """The notifications that go out now as one message.

    `others` holds the rest of the wave by incident ID. For an alert, these nodes were reported earlier. For a recovery,
    they still have the fault.
    """

    channel: str
    phase: Phase
    due: list[DueMember]
    others: dict[int, WaveMember]

    @property
    def is_shared(self) -> bool:
        return len(self.due) + len(self.others) > 1


class _Topic(NamedTuple):
    channel: str
    fault: SharedFault
    phase: Phase
    wave: int = 0


@dataclass
class _Pace:
    """When a topic's notifications became due, and what was sent. It is forgotten once the fault has settled."""

    due_since: dict[int, float] = field(default_factory=dict)
    last_activity: float = -math.inf
    nodes_sent: int = 0


def count_nodes(members: Iterable[WaveMember]) -> int:
    return sum(len(each.nodes) for each in members)


class Waves:
    """Collects the due notifications of each tick, and releases them in shared messages."""

    def __init__(self, incidents: CurrentIncidents) -> None:
        self._incidents = incidents
        # The latest fault of each incident that can share a message. It stays after the fault has cleared.
        self.members: dict[int, WaveMember] = {}
        self._paces: dict[_Topic, _Pace] = {}
        self._due: defaultdict[_Topic, list[DueMember]] = defaultdict(list)
        # The number of nodes whose notification will soon be due.
        self._expected: Counter[_Topic] = Counter()

    def update(self, changed: Iterable[IncidentReport]) -> None:
        for view in changed:
            if member := member_of(view):
                self.members[view.id] = replace(member, fault=replace(member.fault, is_peripheral=view.is_peripheral))
            elif view.is_between_occurrences or view.has_cause:
                self.members.pop(view.id, None)

    def prune(self) -> None:
        self.members = {key: each for key, each in self.members.items() if key in self._incidents.by_id}

    def add(self, channel: str, view: IncidentReport, kind: NotificationKind, member: WaveMember) -> None:
        """Queue a notification that is due in this tick."""
        phase: Phase = "reminder" if kind == "lasts" else "alert"
        if kind == "over":
            phase = "resolved" if view.state == "resolved" else "recovered" if view.recovered else "closed"
        topic = _Topic(channel, member.fault, phase, member.wave if phase == "recovered" else 0)
        self._due[topic].append(DueMember(view, kind, member))
        self._incidents.pending[view.id][channel].awaits_wave = True

    def expect(self, channel: str, view: IncidentReport) -> None:
        """Note that the incident will be due once it has outlasted the channel's wait."""
        if view.faults and (member := self.members.get(view.id)):
            self._expected[_Topic(channel, member.fault, "alert")] += len(member.nodes)

    def is_reminding(self, channel: str, incident: int) -> bool:
        """Return whether a reminder of the same fault on another node is about to go out."""
        member = self.members.get(incident)
        pace = self._paces.get(_Topic(channel, member.fault, "reminder")) if member else None
        return pace is not None and bool(pace.due_since)

    def release(
        self, reported: Callable[[str], dict[int, WaveMember]], unannounced: Callable[[], Iterable[Trouble]], now: float
    ) -> Iterator[SharedMessage]:
        """Yield the messages to send now, and end the tick.

        `reported(channel)` returns the incidents that the channel knows as open. `unannounced()` returns the problems
        that are too new to have an incident.
        """
        incidents, due, self._due = self._incidents.by_id, self._due, defaultdict(list)
        expected, self._expected = self._expected, Counter()
        for topic in self._paces.keys() - due.keys():
            self._paces[topic].due_since = {}
            if now - self._paces[topic].last_activity >= _scaled(_SETTLE_S, topic) * topic.fault.slowness:
                del self._paces[topic]
        for topic, waiting in due.items():
            pace = self._paces.setdefault(topic, _Pace())
            pace.due_since = {each.view.id: pace.due_since.get(each.view.id, now) for each in waiting}
            pace.last_activity = max(pace.last_activity, *pace.due_since.values())
            known = reported(topic.channel)
            rest = {key: each for key, each in known.items() if key not in pace.due_since and key in incidents}
            rest = {key: each for key, each in rest.items() if each.fault == topic.fault}
            rest = {key: each for key, each in rest.items() if incidents[key].state == "open"}
            ongoing = {key: each for key, each in rest.items() if incidents[key].faults or incidents[key].recurring}
            number, others = count_nodes(each.member for each in waiting), {}
            if topic.phase == "reminder":
                # Wait for one tick, in which the other nodes with this fault join the reminder.
                is_ready = now > min(pace.due_since.values())
            elif topic.wave:
                others = {key: each for key, each in ongoing.items() if each.wave == topic.wave}
                is_whole = all(each.wave != topic.wave for each in rest.values())
                is_ready = is_whole or _is_partial_recovery_due(topic, pace, number, count_nodes(others.values()), now)
            elif topic.phase == "alert":
                coming = expected[topic] + sum(_has_fault(each, topic.fault) for each in unannounced())
                is_ready = _is_ready(topic, pace, number, coming, now)
                if is_ready and (len(waiting) > 1 or (pace.nodes_sent and pace.nodes_sent + number >= _MANY)):
                    others = self._earlier(waiting, ongoing, known, now)
            else:
                # Only a node that is still reported as faulty can join a later recovery.
                is_last = bool(pace.nodes_sent) and not rest
                is_ready = is_last or _is_ready(topic, pace, number, len(rest) - len(ongoing), now)
            if is_ready:
                for each in waiting:
                    self._incidents.pending[each.view.id][topic.channel].awaits_wave = False
                pace.due_since, pace.last_activity, pace.nodes_sent = {}, now, pace.nodes_sent + number
                yield SharedMessage(topic.channel, topic.phase, sorted(waiting, key=lambda x: x.member.nodes), others)

    def _earlier(
        self, waiting: list[DueMember], ongoing: dict[int, WaveMember], known: dict[int, WaveMember], now: float
    ) -> dict[int, WaveMember]:
        """Return the reported incidents in `ongoing` that belong to the same wave as the `waiting` ones."""

        def age_s(view: IncidentReport) -> float:
            return view.aged(now).lasted_s or 0.0

        oldest_s = max(age_s(each.view) for each in waiting)
        same_wave_s = _SAME_WAVE_S * waiting[0].member.fault.slowness
        recent = {key for key in ongoing if abs(age_s(self._incidents.by_id[key]) - oldest_s) <= same_wave_s}
        waves = {known[key].wave for key in (*recent, *(each.view.id for each in waiting)) if key in known} - {0}
        return {
            key: WaveMember(each.fault, current.nodes, each.wave)
            for key, each in ongoing.items()
            if (key in recent or each.wave in waves) and (current := self.members.get(key))
        }


def _scaled(seconds: float, topic: _Topic) -> float:
    return seconds * (_CRITICAL_SHARE if topic.fault.severity is Severity.CRITICAL else 1.0)


def _has_fault(trouble: Trouble, fault: SharedFault) -> bool:
    subject = trouble.fault.subject if trouble.fault is not None else ""
    return (trouble.key[0], trouble.state, subject) == (fault.kind, fault.state, fault.subject)


def _is_ready(topic: _Topic, pace: _Pace, number: int, coming: int, now: float) -> bool:
    """Return whether the notifications about `number` nodes should go out, while `coming` nodes are about to follow."""
    waited_s, quiet_s = now - min(pace.due_since.values()), now - max(pace.due_since.values())
    is_many = pace.nodes_sent + number + coming >= _MANY
    if not is_many and (not pace.nodes_sent or topic.fault.severity is Severity.CRITICAL):
        return True
    if pace.nodes_sent:
        waited_s, quiet_s = waited_s / topic.fault.slowness, quiet_s / topic.fault.slowness
        return quiet_s >= _scaled(_SETTLE_S, topic) or waited_s >= _scaled(_MAX_LATER_WAIT_S, topic)
    # The channel's wait shows a silent node or a dead link long before it is due, so these need no pause.
    has_paused = quiet_s >= _PAUSE_S or (topic.phase == "alert" and topic.fault.kind in ("liveness", "link"))
    return (has_paused and not coming) or waited_s >= _scaled(_MAX_FIRST_WAIT_S, topic)


def _is_partial_recovery_due(topic: _Topic, pace: _Pace, recovered: int, broken: int, now: float) -> bool:
    waited_s, quiet_s = ((now - pick(pace.due_since.values())) / topic.fault.slowness for pick in (min, max))
    return broken > 0 and (waited_s >= _PARTLY_RECOVERED_S or (recovered >= broken and quiet_s >= _SETTLE_S))
