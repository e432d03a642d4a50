"""Bounds the notifications that a channel gets about a cause that gets no worse, whatever the other stages decide.

A notification is a *repetition* if everything in it was sent within the last day. After `_FREE` repetitions in a day, a
change is sent only once it has lasted for a pause, which grows with every second repetition. The third pause is longer
than a day, so a day has at most `_FREE` + 5 repetitions.

An alert is never held back if it is worse than the channel's last notification. So a fault that comes and goes is
slowed down by its recoveries, and the owner never believes that a present fault is over. Reminders have their own pace.
"""

from __future__ import annotations

import math
from typing import Final, NamedTuple

from vagus_controller.core.incidents.report import IncidentReport, NotificationKind
from vagus_controller.core.notifications import repeats
from vagus_controller.core.notifications.current import CurrentIncidents
from vagus_controller.core.notifications.losses import losses_of
from vagus_controller.core.notifications.sent import advice_keys, reported_faults
from vagus_controller.models.records import CauseView, rank

_DAY_S: Final = 86_400.0
# A fault needs four repetitions to become recurring, and two more are left for an unusually long occurrence.
_FREE: Final = 6
_FIRST_PAUSE_S: Final = 3600.0
_PAUSE_GROWTH: Final = 6


class _Spending(NamedTuple):
    at: float
    # What the message says is wrong, and everything else that it says.
    state: frozenset[str]
    details: frozenset[str]
    is_repetition: bool


class Budget:
    def __init__(self, incidents: CurrentIncidents) -> None:
        self._incidents = incidents
        # The last day's messages, by channel and cause. The entry that was added to longest ago comes first.
        self._messages: dict[tuple[str, tuple[CauseView, str]], list[_Spending]] = {}

    def holds(self, channel: str, view: IncidentReport, kind: NotificationKind | None, now: float) -> bool:
        """Return whether the notification must wait. Call this in every tick, also if no `kind` is due."""
        pending = self._incidents.pending[view.id][channel]
        held, pending.over_budget = pending.over_budget, None
        if kind is None or view.state == "resolved":
            return False
        earlier = self._earlier(channel, view, now)
        excess = sum(each.is_repetition for each in earlier) - _FREE
        if excess < 0:
            return False
        message = _describe(view, earlier, now)
        if not message.is_repetition or not message.state <= earlier[-1].state:
            return False
        since = held[1] if held is not None and held[0] == message.state else now
        pending.over_budget = message.state, since
        return now - since < _FIRST_PAUSE_S * math.pow(_PAUSE_GROWTH, min(excess // 2, _FREE))

    def spend(self, channel: str, view: IncidentReport, kind: NotificationKind, now: float) -> bool:
        """Record a notification. Return whether it reports a fault whose next change will have to wait."""
        earlier = self._earlier(channel, view, now)
        message = _describe(view, earlier, now)
        messages = [*earlier, message._replace(is_repetition=False) if kind == "lasts" else message]
        self._messages.pop((channel, view.exact_cause), None)
        self._messages[channel, view.exact_cause] = messages
        return bool(message.state) and sum(each.is_repetition for each in messages) >= _FREE

    def prune(self, now: float) -> None:
        while (key := next(iter(self._messages), None)) and now - self._messages[key][-1].at >= _DAY_S:
            del self._messages[key]

    def _earlier(self, channel: str, view: IncidentReport, now: float) -> list[_Spending]:
        return [each for each in self._messages.get((channel, view.exact_cause), ()) if now - each.at < _DAY_S]


def _describe(view: IncidentReport, earlier: list[_Spending], now: float) -> _Spending:
    state = {f"fault:{key}:{grade}" for key, grade in reported_faults(view).items()}
    if view.state == "open" and view.faults:
        state |= {f"severity:{level}" for level in range(rank(view.severity) + 1)}
        state |= {f"loss:{loss}" for loss in losses_of(view)}
    # The first recovery of each fault is news too.
    details = {f"ended:{each}" for each in earlier[-1].state - state} if earlier else set()
    details |= {*advice_keys(view), *repeats.reported_traits(view), f"worsenings:{view.worsenings}"}
    if view.recurring and view.repeat is not None and now - view.repeat.began >= view.repeat.limit_s:
        details.add(f"longer:{int(math.log2(view.repeat.limit_s))}")
    known = set[str]().union(*(each.state | each.details for each in earlier))
    return _Spending(now, frozenset(state), frozenset(details), state | details <= known)
