"""A fleet of ten, with shipped settings: it comes up, is quiet, and a node that is cut off fails over and back.

What eighteen nodes cost and may do is tested in virtual time, by tests/unit/test_pace.py and test_failover.py.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from lab.fleet_helpers import SHARED_KERNEL, fleet, pairs, settled_on, state, until, until_well
from lab.harness import HostSpec, Lab
from lab.harness.measure import TcpStream

NAMES = [f"pi{number:02}" for number in range(1, 10)]
SPECS = [
    HostSpec("vps", "cloud", frozenset({"broker", "controller"})),
    *(HostSpec(name, f"site{number % 4}") for number, name in enumerate(NAMES)),
]


@pytest.fixture(scope="module")
def ten() -> Iterator[Lab]:
    with Lab(SPECS, controller=SHARED_KERNEL) as lab:
        lab.start_broker()
        lab.start_controller()
        lab.start_agents()
        until_well(lab)
        yield lab


def watched(lab: Lab) -> set[str]:
    """Pairs that are probed at full rate."""
    return {pair["name"] for pair in fleet(lab)["pairs"] if pair["paths"][0]["idle_interval_s"] < 1}


def test_only_the_pair_with_traffic_is_watched_and_watches_for_its_nodes(ten: Lab) -> None:
    until(lambda: not watched(ten), lambda: f"no pair is in use: {watched(ten)}")
    with TcpStream(ten, "pi01", "pi02") as stream:
        until(lambda: watched(ten) == {"pi01--pi02"}, lambda: f"the one in use is watched: {watched(ten)}")
        ten.cut("overlay", "pi01")
        mine = [pair for pair in pairs(ten) if "pi01" in pair]
        assert len(mine) == 9
        until(lambda: settled_on(ten, "backup", mine), lambda: f"all on the backup: {state(ten)}")
        ten.mend("overlay")
        until(lambda: settled_on(ten, "overlay", mine), lambda: f"all fail back: {state(ten)}", 300, every_s=2)
        assert stream.alive
        assert stream.connections() == 1
