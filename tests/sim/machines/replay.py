"""Helps to understand a failed run: its replay command, its shortest schedule, and its timeline."""

from __future__ import annotations

from collections.abc import Sequence

from sim.machines.checks import Failure, Moment, judge
from sim.machines.fleet import MachineFleet
from vagus_lab.soak.schedule import TimedFault, to_text


def explain(faults: Sequence[TimedFault], *failures: Failure) -> str:
    replay = f"PYTHONPATH=tests .venv/bin/python -m sim.machines --faults '{to_text(faults)}'"
    return "\n  ".join((replay, *map(str, failures)))


def shrink(faults: Sequence[TimedFault], failure: Failure) -> tuple[Sequence[TimedFault], Failure]:
    """Remove every fault without which the same check still fails for the same fault."""
    groups = (
        [fault for fault in faults if fault.start > failure.at],
        [fault for fault in faults if fault.nodes not in ((), (failure.fault.node,))],
        [fault for fault in faults if fault.end < failure.at - 1200],
        *([fault] for fault in faults),
    )
    for removed in groups:
        fewer = [fault for fault in faults if fault not in removed]
        if len(fewer) < len(faults):
            moments = MachineFleet().play(fewer, until=failure.at + 300)
            if same := [other for other in judge(moments) if other[:2] == failure[:2]]:
                faults, failure = fewer, same[0]
    return faults, failure


def timeline(faults: Sequence[TimedFault], moments: Sequence[Moment]) -> str:
    lines = [(fault.start, f"begins {fault}") for fault in faults] + [
        (fault.end, f"ends   {fault}") for fault in faults
    ]
    for moment in moments:
        for sent in moment.notifications:
            keys = [*(f"+{key}" for key in sent.faults), *(f"-{key}" for key in sent.recovered)]
            lines.append((moment.at, f"    #{sent.incident} {sent.what}: {sent.title}  {' '.join(keys)}"))
    return "\n".join(f"{at:6} {text}" for at, text in sorted(lines, key=lambda line: line[0]))
