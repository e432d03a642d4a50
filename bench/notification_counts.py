"""Plays the faults of ordinary fleets, and counts the notifications and the faults that they miss."""

from __future__ import annotations

from typing import Final

import table
from vagus_lab.offline.days.checks import MISSES, faults_by_cause, judge
from vagus_lab.offline.days.fleet import play
from vagus_lab.offline.days.scenarios import SCENARIOS

FLEETS: Final = {"home": "A month of a five-node home cluster", "kiosks": "A day of 120 kiosks"}


def measure(fleet: str, seed: int, *, show: bool) -> dict[str, int]:
    scenario = SCENARIOS[fleet](seed)
    causes, messages = faults_by_cause(scenario), play(scenario)
    failures = judge(scenario, messages)
    for line in (*messages, *failures) if show else failures:
        print(line)
    figures = {
        "notifications": len(messages),
        "critical": sum(each.severity == "critical" for each in messages),
        "causes with a missed fault": len({each.cause for each in failures if each.check in MISSES}),
        **{
            f"about {cause} ({len(faults)} x)": sum(cause in each.causes for each in messages)
            for cause, faults in causes.items()
        },
        "about anything else": sum(each.causes.isdisjoint(causes) for each in messages),
    }
    table.show(FLEETS[fleet], ("", "count"), list(figures.items()))
    return figures
