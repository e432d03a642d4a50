"""Combines the notifications about several faults of one machine that are due at the same moment.

Each fault keeps its own incident, acknowledgement and reminders. Only the message is shared, and only in two cases: the
node had the faults when it joined, or many faults of one kind are due, as when all datasets of a pool are full.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import Final, Protocol, TypeVar

from vagus_controller.core.incidents.report import IncidentReport
from vagus_controller.models.records import Severity

_MANY: Final = 4


class _Due(Protocol):
    @property
    def channel(self) -> str: ...
    @property
    def incident(self) -> int: ...
    @property
    def what(self) -> str: ...
    @property
    def severity(self) -> Severity: ...
    @property
    def nodes(self) -> tuple[str, ...]: ...


N = TypeVar("N", bound=_Due)


def group(notifications: Iterable[N], incidents: Mapping[int, IncidentReport]) -> Iterator[list[N]]:
    """Yield the notifications in groups that share a message. Most groups have only one."""
    similar: defaultdict[tuple[object, ...], list[N]] = defaultdict(list)
    for each in notifications:
        view = incidents.get(each.incident)
        if view is None or not view.is_about_machine or each.what == "update" or each.nodes:
            yield [each]
        else:
            kind = "" if view.at_joining else view.cause.state
            similar[kind, view.cause.target, view.state, view.recovered, each.channel, each.what, each.severity].append(
                each
            )
    for (code, *_), same in similar.items():
        if not code or len(same) >= _MANY:
            yield same
        else:
            yield from ([each] for each in same)
