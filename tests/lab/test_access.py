"""Tests that the backup admits exactly the connections that real Tailscale admits.

The fleet is a VPS and two Pis, whose backup is relayed. Each node forwards a network with one pod, and publishes one of
the pod's ports. Tailscale is the yardstick: the tests contain no model of its rules.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from itertools import permutations

import pytest

from support.access_samples import filter_rule
from support.seed_share import share
from vagus_lab.fleet import CONTROLLER, fleet, until, until_healthy, until_settled
from vagus_lab.tailscale.cluster import ClusterLab, TcpFlow, TcpFlows, pod_address
from vagus_lab.tailscale.flows import PORT as FLOW_PORT
from vagus_lab.tailscale.policy import Attempt, answered, saved_policy, serve, set_rules

POD = "tailscale"
PORTS, PUBLISHED = (7101, 7102, 7103), 7104


@pytest.fixture(scope="module")
def shared() -> Iterator[ClusterLab]:
    with ClusterLab([POD], size=3, etcd=False, controller=CONTROLLER) as lab:
        lab.start_cluster()
        lab.install()
        until_healthy(lab)
        lab.until_pods_are_proven()
        for host in lab.hosts.values():
            pod = pod_address(POD, host)
            serve(host, (host.service, host.service6, host.backup, host.backup6), PORTS)
            serve(host, [pod], PORTS, pod=POD)
            for protocol in ("tcp", "udp"):
                publish = (
                    f"-p {protocol} --dport {PUBLISHED} -m addrtype --dst-type LOCAL -j DNAT --to {pod}:{PORTS[0]}"
                )
                host.run(["iptables", "-t", "nat", "-A", "PREROUTING", *publish.split()])
        until(lambda: lab.transports()["a1", "c1"] == "relayed", lab.transports)
        yield lab


@pytest.fixture
def lab(shared: ClusterLab) -> ClusterLab:
    shared.restore_tailscale()
    until_healthy(shared)
    return shared


def all_attempts(lab):
    """Return every connection between two nodes at their Tailscale addresses, and from a node to another's pod."""
    attempts = []
    for client, server in permutations(lab.hosts.values(), 2):
        for source, destination, ports in (
            (client.service, server.service, (*PORTS, PUBLISHED)),
            (client.service6, server.service6, PORTS),
            (client.service, pod_address(POD, server), PORTS),
        ):
            attempts.append(Attempt(client.name, "icmp", source, destination))
            attempts += (
                Attempt(client.name, kind, source, destination, port) for kind in ("tcp", "udp") for port in ports
            )
    return attempts


def at_backup_addresses(lab, attempts):
    """Map each attempt between two nodes to the same attempt between their backup addresses."""
    names = {host.service: host.backup for host in lab.hosts.values()}
    names |= {host.service6: host.backup6 for host in lab.hosts.values()}
    return {
        attempt: attempt._replace(source=names[attempt.source], destination=names[attempt.destination])
        for attempt in attempts
        if attempt.destination in names
    }


def random_rules(lab, host, draw):
    sources = ["*", "100.64.0.0/10", "fd7a:115c:a1e0::/48", "192.0.2.1", "100.64.0.1-100.64.0.2"]
    sources += [address for peer in lab.others(host) for address in (peer.service, peer.service6)] * 2
    targets = ["*", "*", host.service, host.service6, f"{pod_address(POD, host)[:-1]}0/24", "192.0.2.0/24"]
    ports = [(port, port) for port in (*PORTS, PUBLISHED)] + [(7101, 7102), (7103, 9000), (0, 65535), (22, 22)]
    protocols = [None, None, [6], [17], [6, 17], [1, 58]]
    return [
        filter_rule(draw.sample(sources, 2), draw.choice(targets), *draw.choice(ports), draw.choice(protocols))
        for _ in range(draw.randint(2, 6))
    ]


def assert_backup_admits_the_same_as_tailscale(lab):
    """Compare at the backup addresses, then cut Tailscale and compare again. Return what Tailscale admitted.

    An allowed attempt can time out, but a refused one never succeeds. Successes therefore add up over the rounds.
    """
    attempts = all_attempts(lab)
    renamed = at_backup_addresses(lab, attempts)
    before_the_cut, after_the_cut = set(), set()

    def differences_while_healthy():
        before_the_cut.update(answered(lab, {*attempts, *renamed.values()} - before_the_cut))
        return sorted(one for one, other in renamed.items() if (one in before_the_cut) != (other in before_the_cut))

    def differences_after_failover():
        after_the_cut.update(answered(lab, set(attempts) - after_the_cut))
        return sorted(after_the_cut ^ over_tailscale)

    # The attempts to reach a pod have no twin that would show a timeout, so they get further rounds.
    for _ in range(2):
        differences_while_healthy()
    until(lambda: not differences_while_healthy(), differences_while_healthy)
    over_tailscale = before_the_cut.intersection(attempts)
    lab.cut_tailscale()
    until_settled(lab, "backup")
    differences_after_failover()
    until(lambda: not differences_after_failover(), differences_after_failover)
    return over_tailscale


def access_states(lab):
    return {node["name"]: node["report"]["access"]["state"] for node in fleet(lab)["nodes"]}


def test_default_policy_admits_everything_and_installs_no_table(lab):
    assert set(access_states(lab).values()) == {"unrestricted"}
    assert all("vagus-access" not in host.run(["nft", "list", "tables"]).stdout for host in lab.hosts.values())
    attempts = set(all_attempts(lab))
    attempts |= set(at_backup_addresses(lab, attempts).values())

    def failing():
        attempts.difference_update(answered(lab, attempts))
        return sorted(attempts)

    until(lambda: not failing(), failing)


@pytest.mark.parametrize("seed", share(range(6)))
def test_random_policy_admits_the_same_connections_on_both_paths(lab, seed):
    draw = random.Random(seed)
    set_rules(lab, {host.name: random_rules(lab, host, draw) for host in lab.hosts.values()})
    admitted = assert_backup_admits_the_same_as_tailscale(lab)
    assert 0 < len(admitted) < len(all_attempts(lab))


def test_one_way_policy_and_shields_hold_through_a_failover_and_a_reboot_during_the_outage(lab):
    vps, a1, c1 = lab["vps"], lab["a1"], lab["c1"]
    lab.tailscale(c1, "set", "--shields-up")
    from_home = [filter_rule([c1.service, c1.service6]), filter_rule([vps.service], first=PORTS[0])]
    set_rules(lab, {"vps": [filter_rule()], "a1": from_home, "c1": [filter_rule()]})
    until(lambda: saved_policy(c1).shields_up, "c1 has saved its shields")
    flows = TcpFlows(lab)
    flows.open([TcpFlow("c1", f"c1 to {host.name}", "", host.service, FLOW_PORT) for host in (vps, a1)])
    flows.assert_all_pass()

    admitted = assert_backup_admits_the_same_as_tailscale(lab)
    flows.assert_all_pass()
    assert not any(attempt.destination in (c1.service, c1.service6) for attempt in admitted)
    allowed, refused = (Attempt("vps", "tcp", vps.service, a1.service, port) for port in PORTS[:2])
    assert (allowed in admitted, refused in admitted) == (True, False)

    def assert_rules_hold():
        until(lambda: answered(lab, [allowed]), "the allowed port answers")
        assert not answered(lab, [refused])

    a1.processes["agent"].stop()
    assert_rules_hold()
    # After a reboot, the kernel has no table, and tailscaled cannot get any rules.
    a1.processes["tailscaled"].stop()
    a1.run(["nft", "delete table inet vagus-access"])
    until(lambda: answered(lab, [refused]), "the refused port is open without the table")
    lab.start_tailscaled(a1)
    lab.start_agents("a1")
    until(lambda: "vagus-access" in a1.run(["nft", "list", "tables"]).stdout, "the table is back")
    assert_rules_hold()
    flows.assert_all_pass()
