"""Tests that installing, using and removing vagus breaks no connection of a running cluster.

The fleet, a VPS and four Pis, uses Tailscale's own addresses and all three kinds of pod network. The benchmark in
bench/pods measures how long the interruptions are.
"""

from __future__ import annotations

import json
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from lab.copies import frozen
from lab.survival import predicted
from support import wording
from vagus_lab.fleet import CONTROLLER, pairs, until, until_healthy, until_settled
from vagus_lab.harness import EtcdWatch
from vagus_lab.tailscale.cluster import ClusterLab, TcpFlows

# The nodes of each test connection: (client, server, a third node that connects to the client's NodePorts). In the
# first entry, client and server share a LAN. In the second they are connected directly, and in the third through a
# relay.
FLOW_ENDS = (("a2", "a1", "vps"), ("a1", "b1", "a2"), ("b1", "c1", "a1"))
# The nodes on which the test makes Tailscale fail. Tailscale's firewall uses iptables on a1 and nftables on c1.
FAILING = ("a1", "c1")


@pytest.mark.large
def test_no_connection_breaks_while_vagus_is_installed_used_and_removed() -> None:
    with ClusterLab(controller=CONTROLLER) as lab:
        lab.start_cluster()
        flows = TcpFlows(lab)
        flows.open([flow for ends in FLOW_ENDS for flow in lab.flows(*ends)])
        flows.assert_all_pass()
        before = {name: host_state(lab, name) for name in FAILING}

        lab.install()
        until_healthy(lab)
        assert_pods_proven(lab)
        flows.assert_all_pass()
        assert_copies_bridge_a_cut(lab, flows)

        with EtcdWatch(lab, interval_s=1.0, timeout_s=10.0) as etcd:
            assert_survives_four_failures(lab, flows)
            now = time.monotonic()
            until(
                lambda: len({reading.member for reading in etcd.readings(now) if reading.read_s is not None}) == 3,
                "etcd reads",
            )

        # Uninstall from one node first, while its peers still run vagus.
        lab.uninstall(lab["a1"])
        flows.assert_all_pass()
        with ThreadPoolExecutor() as pool:
            list(pool.map(lab.uninstall, lab.others(lab["a1"])))
        flows.assert_all_pass()
        assert {name: host_state(lab, name) for name in FAILING} == before


def assert_copies_bridge_a_cut(lab: ClusterLab, flows: TcpFlows) -> None:
    """Assert that copies alone carry all connections of hosts, pods and services, also over a relayed backup."""
    until(lambda: not lab.detours(), lab.detours, every_s=0.5)
    with frozen(lab):
        assert lab.transports()["b1", "c1"] == "relayed"
        flows.assert_all_pass()
        lab.cut_tailscale()
        # A connection's first exchange after the cut loses a packet, so the second one follows a retransmission.
        flows.assert_all_pass()
        flows.assert_all_pass()
        lab.restore_tailscale()
        flows.assert_all_pass()
    until_healthy(lab)


def assert_survives_four_failures(lab: ClusterLab, flows: TcpFlows) -> None:
    failing = [lab[name] for name in FAILING]
    affected = [pair for pair in pairs(lab) if set(pair) & set(FAILING)]

    def wait_for_failback() -> None:
        until_healthy(lab)
        flows.assert_all_pass()

    pods = predicted(lab, "overlay")["pods"]
    assert pods["left"] == pods["total"] == len(pairs(lab))
    lab.cut_tailscale()
    until_settled(lab, "backup")
    flows.open(list(lab.flows(*FLOW_ENDS[1])), "opened on backup: ")
    flows.assert_all_pass()
    lab.restore_tailscale()
    wait_for_failback()

    for host in failing:
        lab.tailscale(host, "down")
    until_settled(lab, "backup", affected)
    flows.assert_all_pass()
    for host in failing:
        lab.tailscale(host, "up")
    wait_for_failback()

    # A restarting flannel creates a new device, which the connections through the node's NodePorts must survive.
    lab.start_flannel(failing[0], "vxlan")
    until(lambda: " dev lo " in failing[0].run(["ip", "-d", "link", "show", "flannel.1"]).stdout, "flannel.1 is on lo")
    for host in failing:
        host.processes["tailscaled"].stop()
    until_settled(lab, "backup", affected)
    flows.assert_all_pass()
    for host in failing:
        lab.start_tailscaled(host)
    wait_for_failback()

    for host in failing:
        host.processes["tailscaled"].stop()
        lab.start_tailscaled(host)
    flows.assert_all_pass()
    wait_for_failback()
    assert_pods_proven(lab)


def assert_pods_proven(lab: ClusterLab) -> None:
    lab.until_pods_are_proven()
    for name in FAILING:
        until(
            lambda name=name: wording.FIT in lab.vagus_agent(lab[name], "doctor"),
            lambda name=name: lab.vagus_agent(lab[name], "doctor"),
        )
        changes = json.loads(lab.vagus_agent(lab[name], "routes", "show", "--json"))["host"]
        assert {change["state"] for change in changes} == {"ok"}, changes
        assert sum(change["setting"].startswith("cluster.") for change in changes) == 7, changes


def host_state(lab: ClusterLab, name: str) -> list[object]:
    def output_of(*command: str) -> str:
        return lab[name].run(list(command)).stdout

    vxlan = json.loads(output_of("ip", "-d", "-json", "link", "show", "flannel.1"))[0]
    firewall = output_of("nft", "list", "ruleset")
    return [
        output_of("sh", "-c", "ip rule; ip -6 rule; ip -brief address show lo"),
        (vxlan["mtu"], vxlan.get("ifalias"), vxlan["linkinfo"]["info_data"]["link"]),
        [line for line in firewall.splitlines() if "vagus-" in line or "vagus:" in line],
    ]
