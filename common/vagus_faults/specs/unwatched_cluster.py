"""The blind spots of a node on which etcd or a k3s server runs, but whose agent has no settings to watch it."""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from vagus_faults.observation import Observation
from vagus_faults.spec import FaultSpec, Timing
from vagus_faults.specs.blind_spots import BLIND_SPOT_COLUMNS
from vagus_protocol.health import ETCD, K3S, UNWATCHED_IMPACTS, UNWATCHED_REMEDY

# The subjects are written as units, because stored rules that ignore them have that form.
UNWATCHED_PROGRAMS: Final = {f"{program}.service": program for program in (ETCD, K3S)}
# After a boot, an agent needs up to this many seconds to list a program.
_SEARCH_S: Final = 600.0


class UnwatchedEtcd(NamedTuple):
    pass


class UnwatchedK3s(NamedTuple):
    pass


def _is_watched(seen: Observation, program: str) -> bool:
    # One agent that reads the Nodes is enough for the whole cluster.
    return seen.report.etcd is not None if program == ETCD else seen.around.pressures is not None


def _spec(subject: str, program: str) -> FaultSpec[Any]:
    facts = UnwatchedEtcd if program == ETCD else UnwatchedK3s

    def find(seen: Observation) -> list[tuple[str, object]]:
        is_listed = seen.system is not None and program in seen.system.unwatched
        return [(subject, facts())] if is_listed and not _is_watched(seen, program) else []

    def is_gone(seen: Observation, _subject: str) -> bool:
        has_searched = seen.system is not None and seen.trends.watched_s >= _SEARCH_S
        return has_searched and not _is_watched(seen, program) and not find(seen)

    return FaultSpec(
        **BLIND_SPOT_COLUMNS,
        find=find,
        facts=facts,
        is_hidden=lambda seen, _: not _is_watched(seen, program),
        is_removed=is_gone,
        timing=Timing(hold_s=60.0, notice_s=0.0),
        title=f"vagus does not watch {program} on {{node}}",
        impact=UNWATCHED_IMPACTS[program],
        remedy=lambda _: UNWATCHED_REMEDY,
    )


SPECS: Final[tuple[FaultSpec[Any], ...]] = tuple(_spec(*each) for each in UNWATCHED_PROGRAMS.items())
