"""Load spikes that recur, such as a nightly backup: a channel is notified of each cause on each node once."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from vagus_controller.core.detect.verdict import Facts, LoadFacts
from vagus_controller.core.incidents.report import Fault, IncidentReport

# A cause that stays away for longer is new again. Monthly jobs recur within it.
RECURS_S: Final = 35 * 86_400.0
# A spike is notified anyway once it lasts this many times the longest notified one, and at least `_LONG_S`.
_LONGER: Final = 3.0
_LONG_S: Final = 1800.0
_MOST: Final = 10_000
_UNNAMED: Final = ("cpu",)


class Known(NamedTuple):
    """As saved: one cause that a channel was notified of."""

    channel: str
    node: str
    cause: str
    age_s: float
    longest_s: float


def causes(facts: Facts, *, every: bool = False) -> tuple[str, ...]:
    """The main causes of a spike, or `every` one that contributes."""
    if not isinstance(facts, LoadFacts):
        return ()
    kinds = [kind for kind in facts.kinds if kind != "process"]
    takers = [f"process:{name}" for name in facts.takers]
    if every:
        return (*kinds, *takers)
    if kinds[:1] in (["steal"], ["memory"], ["blocked"], ["undervoltage"]):
        # Whichever process runs then is a victim.
        return (kinds[0],)
    return tuple(takers[:1] or kinds[:1])


class Spikes:
    def __init__(self, known: Iterable[Known] = (), now: float = 0.0) -> None:
        # (channel, node, cause) → when it was last seen, and its longest notified spike; the oldest first
        self._known = {(each.channel, each.node, each.cause): (now - each.age_s, each.longest_s) for each in known}

    def is_routine(self, channel: str, report: IncidentReport, now: float) -> bool:
        return report.harmless and all(self._is_known(channel, fault, now) for fault in report.faults.values())

    def _is_known(self, channel: str, fault: Fault, now: float) -> bool:
        found = _causes(fault)
        keys = [(channel, fault.subject, cause) for cause in found]
        known = [self._known[key] for key in keys if key in self._known]
        if found == _UNNAMED:
            # The backlog that a known cause leaves behind has no name of its own.
            of_node = (each for key, each in self._known.items() if key[:2] == (channel, fault.subject))
            known += [each for each in of_node if each[0] >= fault.began]
        # After a restart there is no cause until the node reports again.
        return not found or any(
            now - seen <= RECURS_S and now - fault.began <= max(_LONGER * longest, _LONG_S) for seen, longest in known
        )

    def observe(self, channel: str, report: IncidentReport, now: float, *, notified: bool) -> None:
        """Only a spike that was notified teaches a cause or a duration, so that neither can creep in."""
        for fault in report.faults.values():
            for cause in _causes(fault, every=notified):
                key = (channel, fault.subject, cause)
                if notified or key in self._known:
                    _, longest = self._known.pop(key, (now, 0.0))
                    self._known[key] = (now, max(longest, now - fault.began) if notified else longest)
        while len(self._known) > _MOST:
            del self._known[next(iter(self._known))]

    def saved(self, now: float) -> list[Known]:
        every = (Known(*key, now - seen, longest) for key, (seen, longest) in self._known.items())
        return [each for each in every if each.age_s <= RECURS_S]


def _causes(fault: Fault, *, every: bool = False) -> tuple[str, ...]:
    """The heat that a spike makes recurs with it."""
    return (fault.grade,) if fault.kind == "machine" else causes(fault.facts, every=every)
