"""Tests the known ways in which vagus could disconnect a working pair, with and without the code that prevents it."""

from __future__ import annotations

from dataclasses import replace

import pytest

from sim.host import SimHost
from sim.regressions import fixed_schedule
from sim.schedule import ScheduledFault
from sim.world import World
from vagus_agent.core import pings
from vagus_agent.failover import reflex
from vagus_agent.routing import fallback, steering
from vagus_agent.uplink.clone_guard import CloneGuard

OUTAGE = [(8, "cut_everywhere", "overlay"), (70, "restore_everywhere", "overlay")]
STOPPED_ON_THE_BACKUP = [*OUTAGE, (30, "agent_stops", "b"), (100, "cut_everywhere", "backup")]


async def only_backup_routes(self):
    own = (await self._kernel.routes()).own
    return steering.installed_overrides(self._config, own) if own else None


# Each case has lists of faults, and a patch that removes the protection.
CASES = {
    "the stopped end returns": ([STOPPED_ON_THE_BACKUP], (fallback, "ROUNDS", 1000)),
    "the running end returns": ([STOPPED_ON_THE_BACKUP], (reflex, "_without_peer_agent", lambda *_: None)),
    "access rules refuse pings": (
        [[(7, "refuse_access", "a", "b"), *STOPPED_ON_THE_BACKUP]],
        (pings, "needs_tunnel_ping", lambda *_: False),
    ),
    "the agent stops while the fallback exits": (
        [
            [*STOPPED_ON_THE_BACKUP, (32, "agent_starts", "b", "kept"), (42.5 + step / 4, "agent_stops", "b")]
            for step in range(4)
        ],
        (SimHost, "announce_stop", lambda _: None),
    ),
    "the agent starts after the fallback": (
        [[*STOPPED_ON_THE_BACKUP, (110, "agent_starts", "b", "kept")]],
        (steering.Steering, "installed_overrides", only_backup_routes),
    ),
    "a clone keeps the controller from acting": (
        [[*OUTAGE, (30, "clone_boots", "a"), (50, "cut_everywhere", "backup")]],
        (reflex, "overdue_return", lambda *_: None),
    ),
    "a clone boots": (
        [[*OUTAGE, (60, "clone_boots", "b")]],
        (CloneGuard, "without_peers_if_clone", lambda _, config: config),
    ),
}


def violations(fault_lists, calm):
    for steps in fault_lists:
        faults = (ScheduledFault(at, kind, tuple(args)) for at, kind, *args in sorted((*steps, (150, "nothing"))))
        plan = replace(fixed_schedule(0, "healed", *faults, controllers=1), probed=True, calm=calm)
        if violation := World(plan).run():
            yield violation


@pytest.mark.parametrize("calm", [False, True])
@pytest.mark.parametrize("case", CASES)
def test_pair_stays_connected(case, calm):
    assert list(violations(CASES[case][0], calm)) == []


@pytest.mark.parametrize("case", CASES)
def test_simulation_finds_the_harm_without_the_protection(monkeypatch, case):
    fault_lists, patch = CASES[case]
    monkeypatch.setattr(*patch)
    assert "no-harm" in (violation.name for violation in violations(fault_lists, calm=True))
