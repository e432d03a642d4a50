"""Tests that probes and discovery pings stay within the node's budget. tests/sim/test_probe_budget.py has a fleet."""

from __future__ import annotations

from ipaddress import IPv4Address

import pytest

from unit.agent.links.network_harness import KEY, UP, ProbeNetwork, config
from vagus_agent.failover.wireguard.mesh import Mesh, MeshHost, MeshMember
from vagus_agent.links.budget import DEPTH, Priority, ProbeBudget, tokens_per_s
from vagus_agent.links.pace import PROTECTED_S
from vagus_protocol.discovery import Endpoint

WORKERS = tuple(f"n{number:02}" for number in range(17))


@pytest.mark.slow
def test_server_with_heavy_loss_stays_under_its_ceiling_and_is_calm_once_its_links_have_recovered() -> None:
    network = ProbeNetwork(("server", *WORKERS), delay=lambda *_: 0.04)
    for name, prober in network.probers.items():
        peers = WORKERS if name == "server" else ("server",)
        prober.reconfigure(config(name, peers), network.now, 0.0)
        prober.set_pace(peers[:4], dict.fromkeys(peers, "overlay"), network.now, peers[4:], protected=peers)
    links = network.probers["server"].links

    def probes_in(seconds: float) -> int:
        before = sum(link.sent for link in links)
        network.run(seconds)
        return sum(link.sent for link in links) - before

    network.run(60)
    calm = probes_in(54)
    network.lost = lambda *_: network.random.random() < 0.2
    per_minute = 60 * (tokens_per_s(len(WORKERS)) + len(links) / PROTECTED_S)
    assert probes_in(60) <= DEPTH + per_minute
    network.lost = lambda *_: False
    # Each degraded link needs a hundred answers, which get only the tokens that nothing else needs.
    assert probes_in(90) <= 1.5 * per_minute
    assert network.probers["server"].budget.allows(Priority.NORMAL, network.now)
    network.run(90)
    assert {link.state for link in links} == {"up"}
    assert probes_in(54) <= 1.1 * calm
    assert {link.state for link in links} == {UP}


def test_search_for_unreachable_peers_reaches_each_of_them_and_leaves_tokens_for_a_failover() -> None:
    budget = ProbeBudget(len(WORKERS))
    mesh = Mesh("server", "backup", KEY, 0, {}, budget)
    addresses = {name: IPv4Address("198.18.0.1") + number for number, name in enumerate(WORKERS)}
    members = [
        MeshMember(name, None, 51820, tuple(Endpoint(address, port) for port in range(51820, 51824)))
        for name, address in addresses.items()
    ]
    mesh.configure(MeshHost(51820), members, 0.0)
    for step in range(600):
        if step == 350:
            earlier = len(mesh.sends)
        mesh.poll(step / 10)
        assert budget.allows(Priority.NORMAL, step / 10)
    assert len(mesh.sends) <= DEPTH + 60 * tokens_per_s(len(WORKERS))
    assert {send.to.address for send in mesh.sends[earlier:]} == set(addresses.values())
