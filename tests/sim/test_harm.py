"""Tests the known ways in which vagus could disconnect a working pair, with and without the code that prevents it."""

from __future__ import annotations

from dataclasses import replace

import pytest

from sim.host import SimHost
from sim.regressions import fixed_schedule
from sim.schedule import ScheduledFault
from sim.world import World
from vagus_agent.failover.routing import fallback, steering
from vagus_agent.failover.selection import reflex
from vagus_agent.loop.core import pings
from vagus_agent.uplink.clone_guard import CloneGuard
from vagus_controller.core.failover import policy

OUTAGE = [(8, "cut_everywhere", "overlay"), (70, "restore_everywhere", "overlay")]
STOPPED_ON_THE_BACKUP = [*OUTAGE, (30, "agent_stops", "b"), (100, "cut_everywhere", "backup")]


async def only_backup_routes(self):
    own = (await self._kernel.routes()).own
    return steering.installed_overrides(self._config, own) if own else None


# Each case has lists of faults, and the patches that remove the protection.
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


FLAPS = [
    (at + 20 * cycle, kind, "overlay")
    for cycle in range(3)
    for at, kind in ((8, "cut_everywhere"), (20, "restore_everywhere"))
]
# In these cases, b has a server that the backup does not reach.
WITH_A_BOUND_SERVER = {
    "Tailscale flaps": (
        [FLAPS],
        (policy, "returns_early", lambda *_: False),
        (reflex, "early_return", lambda *_: None),
    ),
    "no controller runs": ([[(30, "controller_crashes", "north"), *OUTAGE]], (reflex, "early_return", lambda *_: None)),
}
CASES |= WITH_A_BOUND_SERVER


def violations(case, calm):
    bound = "b" if case in WITH_A_BOUND_SERVER else ""
    for steps in CASES[case][0]:
        faults = (ScheduledFault(at, kind, tuple(args)) for at, kind, *args in sorted((*steps, (150, "nothing"))))
        plan = replace(fixed_schedule(0, "healed", *faults, controllers=1), probed=True, calm=calm, bound=bound)
        if violation := World(plan).run():
            yield violation


@pytest.mark.sampled
@pytest.mark.parametrize("calm", [False, True])
@pytest.mark.parametrize("case", CASES)
def test_pair_stays_connected(case, calm):
    assert list(violations(case, calm)) == []


@pytest.mark.parametrize("case", CASES)
def test_simulation_finds_the_harm_without_the_protection(monkeypatch, case):
    for patch in CASES[case][1:]:
        monkeypatch.setattr(*patch)
    assert "no-harm" in (violation.name for violation in violations(case, calm=True))
