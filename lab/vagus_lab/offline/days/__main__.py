"""Plays a scenario, and prints its events, the owner's messages and the failed checks."""

from __future__ import annotations

import argparse
import sys

import msgspec

from vagus_lab.offline.days import schedule
from vagus_lab.offline.days.checks import judge
from vagus_lab.offline.days.fleet import play
from vagus_lab.offline.days.scenarios import SCENARIOS


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m vagus_lab.offline.days", description=__doc__)
    parser.add_argument("scenario", choices=SCENARIOS)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--hours", type=int, help="stop after this many hours")
    parser.add_argument("--node", help="leave out the events of all other nodes")
    parser.add_argument("--events", default="", help="play these events instead: 'KIND:NODES:START:SECONDS …'")
    parser.add_argument("--json", action="store_true", help="print only the messages, as JSON")
    options = parser.parse_args()
    scenario = SCENARIOS[options.scenario](options.seed)
    if options.node not in (None, *scenario.nodes):
        parser.error(f"--node {options.node}: the nodes are {', '.join(scenario.nodes)}")
    try:
        events = schedule.parse(options.events, scenario.nodes) or scenario.events
    except ValueError as error:
        parser.error(f"--events {error}")
    seconds = options.hours * schedule.HOUR if options.hours else scenario.seconds
    events = [
        each for each in events if each.start < seconds and (options.node in (None, *each.nodes) or not each.nodes)
    ]
    scenario = scenario._replace(events=events, seconds=seconds)
    messages = play(scenario)
    if options.json:
        print(msgspec.json.encode(messages).decode())
        return 0
    lines = [(each.start, f"{schedule.clock(each.start)} -- {each}") for each in events]
    for _, line in sorted([*lines, *((each.at, str(each)) for each in messages)]):
        print(line)
    failures = judge(scenario, messages)
    print(f"\n{len(messages)} messages, {len(failures)} failed checks", *failures, sep="\n")
    return int(bool(failures))


if __name__ == "__main__":
    sys.exit(main())
