"""Tests in virtual time that a pair is connected whenever Tailscale works, whatever has happened to vagus.

The main simulation repairs every program at the end of a run. Here, programs may stay broken for good. The agents' real
probing code runs, together with their pings and with what systemd does for an agent that has stopped or hangs.
"""

from __future__ import annotations

import random
from itertools import combinations

import pytest

from seed_share import sixth
from sim import settings
from sim.invariants import Invariants
from sim.kernel import run
from sim.schedule import WARM_UP_S, FaultSchedule
from sim.world import World
from vagus_agent.failover import reflex
from vagus_agent.links.ping_service import is_silent, needs_tunnel_ping, next_ping
from vagus_agent.links.pings import PingRecord
from vagus_agent.routing import fallback, steering

BOUND_S = 30.0
# WatchdogSec and RestartSec from vagus-agent.service.
WATCHDOG_S, RESTART_S = 20.0, 2.0
NODES, [CONTROLLER] = settings.NODES[:2], settings.CONTROLLERS[:1]
SEEDS = range(240)
# Seeds that once failed. In 125, an agent restarts with its route on a dead backup, while its peer's agent is stopped.
REGRESSIONS = (125,)


class BrokenFleet(World):
    def __init__(self, seed):
        super().__init__(FaultSchedule(seed, NODES, (CONTROLLER,), True, "orphaned", "healed", (), (), 0))
        self.uninstalled = set()
        self.refuses_pings = False
        for program in (*self.agents.values(), *self.controllers.values()):
            self.scheduler.after(self.rng.uniform(0.0, 0.5), program.start)
        self.scheduler.after(1.0, self.ping_silent_peers)

    def route(self, node, peer):
        """Return the path of the node's packets to the peer. Without a route from vagus, Tailscale's route applies."""
        agent = self.agents[node]
        return agent.paths()[peer] or ("unreachable" if agent.kernel.ours()[0] else "overlay")

    def is_connected(self, a, b):
        return self.delivers(a, b) and self.delivers(b, a)

    def delivers(self, node, peer):
        return (path := self.route(node, peer)) != "unreachable" and self.network.carries(node, peer, path)

    def ping_silent_peers(self):
        """Do what `PingService` does."""
        for agent in (agent for agent in self.agents.values() if agent.process.awake):
            for peer, links in agent._links.items():
                for link in links:
                    if not is_silent(links):
                        link.pings = PingRecord()
                    elif next_ping(link) <= agent.process.now:
                        link.pings.on_sent(agent.process.now)
                        agent.on_changes([])
                        asks = needs_tunnel_ping(link, links, self.route(agent.name, peer))
                        link.pings.on_tunnel_result(asks and self.network.both_ways(agent.name, peer, "overlay"))
                        arrives = self.network.carries(agent.name, peer, link.path) and not self.refuses_pings
                        if arrives and self.delivers(peer, agent.name):
                            link.pings.on_reply()
        self.scheduler.after(0.25, self.ping_silent_peers)

    def stop_agent(self, node):
        async def carried_by_tailscale(routes):
            [peer] = set(NODES) - {node}
            return routes if self.network.both_ways(node, peer, "overlay") else ()

        def run_round():
            if not agent.process.running and not unit.is_done:
                run(unit.run_round())
                agent.kernel_event()
                self.scheduler.after(fallback.INTERVAL_S, run_round)

        agent = self.agents[node]
        unit = fallback.Fallback(agent.kernel, carried_by_tailscale)
        agent.crash()
        self.scheduler.after(1.0, run_round)

    def start_agent(self, node):
        if node not in self.uninstalled:
            self.agents[node].start()

    def freeze_agent(self, node):
        def watchdog():
            if agent.process.running and not agent.process.awake:
                self.stop_agent(node)
                self.scheduler.after(RESTART_S, self.start_agent, node)

        agent = self.agents[node]
        agent.freeze()
        self.scheduler.after(WATCHDOG_S, watchdog)

    def restart_tailscaled(self, node):
        self.interface_gone(node, "overlay")
        self.interface_back(node, "overlay")

    def uninstall(self, node):
        agent = self.agents[node]
        self.uninstalled.add(node)
        agent.crash()
        run(steering.clear(agent.kernel, agent.config, overrides_only=False))
        self.interface_gone(node, "backup")
        agent.kernel_event()


def find_violation(seed):
    """Run random faults, and describe the first pair that is cut off although Tailscale has worked for `BOUND_S`."""
    fleet, rng = BrokenFleet(seed), random.Random(seed)
    fleet.scheduler.run(WARM_UP_S)
    faults = [("cut_everywhere", "overlay")]
    for _ in range(rng.randint(2, 5)):
        node, peer = rng.sample(NODES, 2)
        choices = (
            *(("stop_agent", node), ("stop_agent", node), ("freeze_agent", node), ("start_agent", node)),
            *(("uninstall", node), ("controller_crashes", CONTROLLER), ("controller_freezes", CONTROLLER)),
            *(("broker_stops",), ("restore_everywhere", "overlay"), ("cut_everywhere", "backup")),
            # When tailscaled restarts on a node without an agent, its firewall drops what arrives over the backup.
            ("cut_one_way", peer, node, "backup"),
            ("restart_tailscaled", node),
        )
        faults.append(rng.choice(choices))
    faults.append(("restore_everywhere", "overlay"))
    faults += rng.choice(([], [("cut_everywhere", "backup")]))
    for index, (kind, *arguments) in enumerate(faults, 1):
        getattr(fleet, kind)(*arguments)
        seconds = 100 if index == len(faults) else rng.choice((0, 1, 4, 15, 45))
        fleet.scheduler.run(fleet.scheduler.now + rng.random())
        for second in range(1, seconds):
            fleet.scheduler.run(fleet.scheduler.now + 1.0)
            for a, b in combinations(NODES, 2) if second + 1 >= BOUND_S else ():
                if fleet.network.both_ways(a, b, "overlay") and not fleet.is_connected(a, b):
                    routes = f"{a} uses {fleet.route(a, b)} and {b} uses {fleet.route(b, a)}"
                    return f"seed {seed}: {routes}, {second} s after {faults[:index]}"
    return None


@pytest.fixture(autouse=True)
def without_other_invariants(monkeypatch):
    """The main simulation's invariants assume that only agents change routes, and that they all come back."""
    monkeypatch.setattr(Invariants, "fail", lambda *_: None)


def test_pair_is_connected_within_30_s_if_tailscale_works():
    assert [*filter(None, map(find_violation, (*sixth(SEEDS), *REGRESSIONS)))] == []


def stopped_on_the_backup(seed, *, refuses_pings=False):
    """Return a fleet in which an agent stopped during an outage, Tailscale returned, and the backup then died."""
    fleet = BrokenFleet(seed)
    fleet.refuses_pings = refuses_pings
    fleet.scheduler.run(WARM_UP_S)
    steps = (("cut_everywhere", "overlay"), ("stop_agent", NODES[1]), ("restore_everywhere", "overlay"))
    for kind, argument in (*steps, ("cut_everywhere", "backup")):
        getattr(fleet, kind)(argument)
        fleet.scheduler.run(fleet.scheduler.now + BOUND_S)
    return fleet


def test_pair_returns_to_tailscale_although_the_access_rules_refuse_pings():
    assert stopped_on_the_backup(0, refuses_pings=True).is_connected(*NODES)


@pytest.mark.parametrize("seed", range(4))
def test_starting_agent_leaves_a_returned_pair_on_tailscale(seed):
    fleet = stopped_on_the_backup(seed)
    fleet.start_agent(NODES[1])
    for step in range(300):
        assert fleet.is_connected(*NODES), f"after {step / 10} s"
        fleet.scheduler.run(fleet.scheduler.now + 0.1)


@pytest.mark.parametrize(
    ("module", "name", "mutant"), [(fallback, "ROUNDS", 1000), (reflex, "_without_peer_agent", lambda *_: None)]
)
def test_simulation_notices_if_either_end_does_not_return_to_tailscale(monkeypatch, module, name, mutant):
    monkeypatch.setattr(module, name, mutant)
    assert any(map(find_violation, SEEDS))
