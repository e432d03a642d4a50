"""Plays a story again with a restart of the controller, and compares the facts of both runs.

PYTHONPATH=tests .venv/bin/python -m sim.stories.restarts --seed 7                        prints what differs
PYTHONPATH=tests .venv/bin/python -m sim.stories.restarts one_home/loose_cable --at 95    and the transcripts' diff
"""

from __future__ import annotations

import argparse
import random
import sys
from bisect import bisect_left
from difflib import unified_diff
from itertools import zip_longest
from typing import Final, NamedTuple

from sim.stories.catalog import RESTART_S, Outcome, names, play
from sim.stories.network_story import SKIP_S
from sim.stories.story import HOUR, START
from support import seed_share
from vagus_agent.base.schedule.periods import CALM_REPORT_S
from vagus_controller.models.records import IncidentView
from vagus_faults.check_results import FAILING_CHECK
from vagus_protocol.checks import INTERVAL_S

# The seconds for which a restart leaves a node unseen, because a report that falls into the gap is lost.
_UNSEEN_S: Final = RESTART_S + CALM_REPORT_S
_DRAWS: Final = 50


class Fact(NamedTuple):
    """Something that must be in both runs, and its times in the story."""

    what: tuple[object, ...]
    times: dict[str, float]


def choose_moment(name: str, plain: Outcome, seed: int) -> float:
    """Return a time at which an open incident has an ongoing problem, or any time if the story has none.

    The times are drawn from the script, so that a change to the product seldom moves them. The controller must be
    running, or there would be nothing to restart. The gap lies within one wait, because the script's next step may
    be a command to the controller.
    """
    rng = random.Random(f"{seed} {name}")
    waits = [(round(start) + 2, round(end) - RESTART_S - 2) for start, end in plain.waits]
    waits = [(first, last) for first, last in waits if first <= last]
    times = [rng.randint(*rng.choice(waits)) + 0.1 for _ in range(_DRAWS)]
    return max(times, key=lambda at_s: _step_before(plain, at_s))


def _step_before(outcome: Outcome, at_s: float) -> tuple[bool, bool]:
    moment = outcome.moments[max(bisect_left(outcome.moments, at_s, key=lambda each: each.at_s) - 1, 0)]
    return moment.is_running, moment.has_incident


def replay(name: str, plain: Outcome, at_s: float) -> Outcome:
    """Play the story with a restart. To save CPU time, end an hour after the last thing that `plain` has shown."""
    steps = (step.at - START for each in plain.incidents for step in each.timeline)
    return play(name, at_s, until_s=max((at_s, *steps, *(at for at, _ in plain.messages))) + HOUR)


def differences(plain: Outcome, restarted: Outcome) -> list[str]:
    """Describe each incident or message that the restart has lost, added or moved in time."""
    before, after, found = _facts(plain), _facts(restarted), []
    # A restart may give a check to another node, whose next run can see a recovery sooner.
    sooner_s = INTERVAL_S if any(each.cause.state == FAILING_CHECK for each in plain.incidents) else 0.0
    for what in dict.fromkeys(each.what for each in (*before, *after)):
        label = " ".join(map(str, what))
        for old, new in zip_longest(*([each for each in facts if each.what == what] for facts in (before, after))):
            if old is None or new is None:
                times = ", ".join(f"{key} at {at:.0f} s" for key, at in (old or new).times.items())
                found.append(f"{'lost' if old else 'added'}: {label}, {times}")
                continue
            for key, at in old.times.items():
                step_s = max(_step_s(plain, at), _step_s(restarted, new.times[key]))
                if not -_UNSEEN_S - sooner_s - step_s <= new.times[key] - at <= _UNSEEN_S + step_s:
                    found.append(f"{key} moved from {at:.0f} s to {new.times[key]:.0f} s: {label}")
    return found


def _step_s(outcome: Outcome, at_s: float) -> float:
    """Return the length of the simulation's step that led to `at_s`."""
    index = bisect_left(outcome.moments, at_s - 1, key=lambda each: each.at_s)
    if index == len(outcome.moments):
        return SKIP_S
    return outcome.moments[index].at_s - outcome.moments[max(index - 1, 0)].at_s


def _facts(outcome: Outcome) -> list[Fact]:
    causes = {each.id: _cause(each) for each in outcome.incidents}
    facts = []
    for each in outcome.incidents:
        what = (
            *("incident", causes[each.id], each.cause.state, each.state, each.worst.value),
            *(f"times={each.times}", f"reopened={each.reopened}", f"acknowledged={bool(each.acknowledged_by)}"),
            f"into={causes.get(each.merged_into or 0)}",
        )
        end = {} if each.ended_at is None else {"end": each.ended_at - START}
        facts.append(Fact(what, {"start": each.at - START} | end))
    for at_s, sent in outcome.messages:
        about = sorted(causes.get(number, "summary") for number in (sent.incident, *sent.other_incidents))
        # An update waits until a change has lasted, and a restart begins that wait again.
        times = {} if sent.what == "update" else {"delivery": at_s}
        facts.append(Fact(("message", sent.what, sent.severity.value, *about), times))
    return facts


def _cause(incident: IncidentView) -> str:
    cause = incident.cause
    return ":".join(filter(None, (cause.kind, cause.scope, cause.target, cause.path)))


def replay_command(name: str, at_s: float) -> str:
    return f"PYTHONPATH=tests .venv/bin/python -m sim.stories.restarts {name} --at {at_s}"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("words", nargs="*", metavar="WORD", help="play only the stories with such a word in their path")
    parser.add_argument("--seed", type=int, nargs="+", default=[seed_share.SEED], help="the seeds of the moments")
    parser.add_argument("--at", type=float, help="restart after this many seconds of the story, and print the diff")
    options = parser.parse_args()
    played = failed = 0
    for name in (name for name in names() if not options.words or any(word in name for word in options.words)):
        plain = play(name)
        for at_s in [options.at] if options.at else [choose_moment(name, plain, seed) for seed in options.seed]:
            restarted = replay(name, plain, at_s)
            if options.at:
                old, new = (each.transcript.splitlines(True) for each in (plain, restarted))
                sys.stdout.writelines(unified_diff(old, new, "plain", "restarted"))
            if found := differences(plain, restarted):
                print(replay_command(name, at_s), *found, sep="\n  ", flush=True)
            played, failed = played + 1, failed + bool(found)
    print(f"{failed} of {played} restarts changed a fact.")
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main())
