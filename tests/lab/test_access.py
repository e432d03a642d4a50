"""Tests that the backup admits exactly the connections that real Tailscale admits.

The fleet is a VPS and two Pis, whose backup is relayed. Each node forwards a network with one pod, and publishes one of
the pod's ports. Tailscale is the yardstick: the tests contain no model of its rules.
"""

from __future__ import annotations

import random
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import permutations
from time import monotonic

import pytest

from support.access_samples import filter_rule
from support.seed_share import share
from vagus_lab.copies import copies_match, copy_reports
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


# It streams to each client that has asked once, and prints the sender and the length of each datagram.
STREAM = """
import select, socket, sys
server, clients = socket.socket(type=socket.SOCK_DGRAM), set()
server.bind((sys.argv[1], int(sys.argv[2])))
print("ready", flush=True)
while True:
    while select.select([server], [], [], 0.1)[0]:
        data, client = server.recvfrom(100)
        clients.add(client)
        print(client[0], len(data), flush=True)
    for client in clients:
        server.sendto(b"frame", client)
"""
VIEWER = """
import socket, sys, time
viewer = socket.socket(type=socket.SOCK_DGRAM)
viewer.bind((sys.argv[1], 0))
viewer.sendto(b"play", (sys.argv[2], int(sys.argv[3])))
while viewer.recv(100):
    print(time.monotonic(), flush=True)
"""
# The queries have an unusual TTL, which a resent one has not.
RESOLVER = """
import socket, sys, time
while True:
    resolver = socket.socket(type=socket.SOCK_DGRAM)
    resolver.setsockopt(socket.IPPROTO_IP, socket.IP_TTL, 77)
    resolver.bind((sys.argv[1], 0))
    resolver.sendto(bytes(5) + bytes([1]) + bytes(14), (sys.argv[2], 53))
    print("asked", flush=True)
    time.sleep(0.5)
"""


@contextmanager
def running(host, script, *arguments):
    process = host.spawn([sys.executable, "-I", "-S", "-c", script, *map(str, arguments)], name=f"run-{monotonic()}")
    try:
        yield process
    finally:
        process.stop()


def test_stream_that_began_on_the_backup_survives_the_return_to_a_one_way_policy(lab):
    vps, a1 = lab["vps"], lab["a1"]
    set_rules(lab, {"vps": [filter_rule()], "a1": [filter_rule(first=5180)]})
    lab.cut_tailscale()
    until_settled(lab, "backup")
    with running(vps, STREAM, vps.service, 7110) as server:
        until(lambda: "ready" in server.tail(), server.tail)
        with running(a1, VIEWER, a1.service, vps.service, 7110) as viewer:
            until(viewer.tail, "a frame arrives over the backup")
            lab.restore_tailscale()
            until_settled(lab, "overlay")
            # The last frames on the backup have arrived a second later.
            later = monotonic() + 1
            until(lambda: float(viewer.log.read_text().split()[-1]) > later, "a frame arrives over Tailscale")
        assert server.log.read_text().splitlines() == ["ready", f"{a1.service} 4"]


def test_query_that_a_cut_has_lost_is_sent_again_and_needs_an_access_rule(lab):
    vps, a1, c1 = lab["vps"], lab["a1"], lab["c1"]
    set_rules(lab, {"vps": [filter_rule()], "a1": [filter_rule([vps.service], first=53), filter_rule(first=5180)]})
    until(lambda: all(copies_match(copy_reports(lab), name, "a1", {}) for name in ("vps", "c1")), "copies are ready")
    a1.run(["nft", "table ip originals { chain input { type filter hook input priority -30; ip ttl 77 drop; }; }"])
    with (
        running(a1, STREAM, a1.service, 53) as server,
        running(vps, RESOLVER, vps.service, a1.service),
        running(c1, RESOLVER, c1.service, a1.service),
    ):
        until(lambda: "ready" in server.tail(), server.tail)
        lab.cut_tailscale()
        until_settled(lab, "backup")
        until(lambda: vps.service in server.log.read_text(), "a resent query arrives")
        assert set(server.log.read_text().splitlines()) == {"ready", f"{vps.service} 20"}
    a1.run(["nft", "delete table ip originals"])


# This test comes last, because a1's Tailscale does not recover from it.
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
