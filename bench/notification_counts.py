"""Plays the same faults on two releases, and counts the notifications and the faults that each release misses."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import msgspec

import table
from vagus_lab.offline.days.checks import MISSES, faults_by_cause, judge
from vagus_lab.offline.days.fleet import play
from vagus_lab.offline.days.inbox import Message
from vagus_lab.offline.days.scenarios import SCENARIOS

FLEETS: Final = {"home": "A month of a five-node home cluster", "kiosks": "A day of 120 kiosks"}
RELEASES: Final = ("0.7", "this")
_RELEASE_0_7: Final = "d3aa7b5b"
_PACKAGES: Final = ("agent", "controller", "install", "protocol", "runtime")
_REPOSITORY: Final = Path(__file__).resolve().parents[1]


def measure(fleet: str, releases: Sequence[str], seed: int, *, show: bool) -> dict[str, dict[str, int]]:
    scenario = SCENARIOS[fleet](seed)
    causes, figures = faults_by_cause(scenario), {}
    for release in releases:
        print(f"\n{FLEETS[fleet]}, release: {release}", flush=True)
        messages = _play_on_0_7(fleet, seed) if release == "0.7" else play(scenario)
        failures = judge(scenario, messages)
        for line in (*messages, *failures) if show else failures:
            print(line)
        figures[release] = {
            "notifications": len(messages),
            "critical": sum(each.severity == "critical" for each in messages),
            "causes with a missed fault": len({each.cause for each in failures if each.check in MISSES}),
            **{
                f"about {cause} ({len(faults)} x)": sum(cause in each.causes for each in messages)
                for cause, faults in causes.items()
            },
            "about anything else": sum(each.causes.isdisjoint(causes) for each in messages),
        }
    rows = [(name, *(each[name] for each in figures.values())) for name in figures[releases[0]]]
    table.show(FLEETS[fleet], ("", *figures), rows)
    return figures


def _play_on_0_7(fleet: str, seed: int) -> list[Message]:
    """Run this tree's model with the packages of release 0.7."""
    git = ["git", "-C", _REPOSITORY, "archive", _RELEASE_0_7, *_PACKAGES]
    if (archive := subprocess.run(git, stdout=subprocess.PIPE, check=False)).returncode:
        raise SystemExit(f"Release 0.7 is commit {_RELEASE_0_7}. Run `git fetch --unshallow`, or add `--release this`.")
    with TemporaryDirectory() as tree:
        subprocess.run(["tar", "-x", "-C", tree], input=archive.stdout, check=True)
        environment = os.environ | {"PYTHONPATH": ":".join(f"{tree}/{package}" for package in _PACKAGES)}
        command = [sys.executable, "-m", "vagus_lab.offline.days", fleet, "--seed", str(seed), "--json"]
        return msgspec.json.decode(subprocess.check_output(command, env=environment), type=list[Message])
