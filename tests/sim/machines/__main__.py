"""Runs machines through overlapping faults that last hours, and judges the notifications.

PYTHONPATH=tests .venv/bin/python -m sim.machines --schedules 100     prints the failures of 100 seeds
PYTHONPATH=tests .venv/bin/python -m sim.machines --seed 7            prints one run's faults and notifications
"""

from __future__ import annotations

import argparse
import sys
from collections import Counter

from sim.machines import schedule
from sim.machines.checks import judge
from sim.machines.fleet import MachineFleet
from sim.machines.replay import explain, shrink, timeline


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seed", type=int, default=0, help="the seed of the first schedule")
    parser.add_argument("--schedules", type=int, default=1, help="the number of schedules")
    parser.add_argument("--faults", default="", help="run these faults instead: 'KIND:NODE:START:SECONDS …'")
    parser.add_argument("--shrink", action="store_true", help="remove the faults that a failure does not need")
    options = parser.parse_args()
    try:
        given = schedule.parse(options.faults)
    except ValueError as error:
        parser.error(f"--faults {error}")
    failed: Counter[str] = Counter()
    for seed in range(options.seed, options.seed + options.schedules):
        faults = given or schedule.draw(seed)
        moments = MachineFleet().play(faults)
        if options.schedules == 1:
            print(timeline(faults, moments))
        failures = judge(moments)
        failed.update(failure.check for failure in failures)
        if failures:
            if not given:
                print(f"seed {seed}:")
            print(explain(*shrink(faults, failures[0])) if options.shrink else explain(faults, *failures), flush=True)
    print(f"failed: {dict(failed)}")
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main())
