"""Combines the notifications about several faults of one machine that are due at the same moment.

Each fault keeps its own incident, acknowledgement and reminders. Only the message is shared, and only if the node had
the faults when it joined, if they come in groups like failing containers, or if many faults of one kind are due.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from vagus_controller.core.incidents.report import IncidentReport
from vagus_controller.core.notifications.notification import Notification
from vagus_faults.specs import GROUPED_CODES

_MANY: Final = 4


def group(
    notifications: Iterable[Notification], incidents: Mapping[int, IncidentReport]
) -> Iterator[list[Notification]]:
    """Yield the notifications in groups that share a message. Most groups have only one."""
    similar: defaultdict[tuple[object, ...], list[Notification]] = defaultdict(list)
    for each in notifications:
        view = incidents.get(each.incident)
        is_update = each.what == "update" and not (view and view.is_between_occurrences)
        if view is None or not view.is_about_machine or is_update or each.nodes:
            yield [each]
        else:
            kind = "" if view.at_joining else view.cause.state
            phase = view.state, view.recovered, view.recurring, view.is_between_occurrences
            similar[kind, view.cause.target, phase, each.channel, each.what, each.severity].append(each)
    for (code, *_), same in similar.items():
        if code in GROUPED_CODES:
            # The first container to fail is the likeliest cause.
            yield sorted(same, key=lambda each: incidents[each.incident].began_at or 0.0)
        elif not code or len(same) >= _MANY:
            yield same
        else:
            yield from ([each] for each in same)
