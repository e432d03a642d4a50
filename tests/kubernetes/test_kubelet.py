"""Compares what a Tailscale outage does to a real Kubernetes cluster with and without vagus.

The VPS runs the control plane, and a1 is a worker behind a home router. b1 is outside the cluster, and runs kubectl.
"""

from __future__ import annotations

import time
from collections.abc import Iterator

import pytest

from kubernetes.container_root import container_root
from kubernetes.kubelet import CLOCK, KubeletCluster
from kubernetes.programs import programs
from vagus_lab.fleet import assert_holds, until, until_healthy, until_settled
from vagus_lab.harness.namespaces import LabProcess
from vagus_lab.tailscale.cluster import TcpFlow, TcpFlows
from vagus_lab.tailscale.small import SmallLab

HOST_PORT = 7100
# Kubernetes gives up on a node after 50 s without a heartbeat, and checks every 5 s.
OUTAGE_S = 70.0


@pytest.fixture
def lab() -> Iterator[SmallLab]:
    with SmallLab("a1", "b1", kinds=["vxlan"]) as lab:
        yield lab


@pytest.fixture
def cluster(lab: SmallLab) -> Iterator[KubeletCluster]:
    with (
        container_root(lab["vps"], "bookworm", programs().parent) as server,
        container_root(lab["a1"], "bookworm", programs().parent) as worker,
    ):
        cluster = KubeletCluster(lab)
        cluster.start_node(server)
        cluster.start_node(worker)
        yield cluster


def deploy(cluster: KubeletCluster) -> list[TcpFlow]:
    """Run a pod on each node, and return one connection of every kind that crosses Tailscale."""
    vps, a1 = nodes = [cluster.lab["vps"], cluster.lab["a1"]]
    vps_pod, a1_pod = (cluster.run_pod(f"on-{node.name}", node, host_port=HOST_PORT) for node in nodes)
    vps_service, vps_node_port = cluster.expose("on-vps", nodes, 8001)
    a1_service, _ = cluster.expose("on-a1", nodes, 8002)
    _, local_node_port = cluster.expose("on-a1", nodes, 8003, "Local")
    return [
        TcpFlow("a1", "pod to pod", "on-a1", vps_pod),
        TcpFlow("a1", "pod to cluster IP", "on-a1", vps_service, 8001),
        TcpFlow("a1", "pod to hostPort", "on-a1", vps.service, HOST_PORT),
        TcpFlow("vps", "host to pod", "", a1_pod),
        TcpFlow("vps", "host to cluster IP", "", a1_service, 8002),
        TcpFlow("b1", "NodePort of a pod on the other node", "", a1.service, vps_node_port),
        TcpFlow("b1", "NodePort with the policy Local", "", a1.service, local_node_port),
        TcpFlow("b1", "LoadBalancer of a pod on the other node", "", vps.service, 8002),
        TcpFlow("b1", "hostPort", "", a1.service, HOST_PORT),
    ]


def open_sessions(cluster: KubeletCluster) -> list[LabProcess]:
    """Start `kubectl exec` and `kubectl logs -f` for the worker's pod. Both print the time every second."""
    commands = (["exec", "on-a1", "--", "sh", "-c", CLOCK], ["logs", "-f", "on-a1"])
    return [cluster.lab["b1"].spawn([*cluster.kubectl, *command], name=command[0]) for command in commands]


def latest_time(session: LabProcess) -> int:
    return max((int(line) for line in session.log.read_text().splitlines() if line.isdigit()), default=0)


def assert_sessions_work(sessions: list[LabProcess]) -> None:
    now = time.time()
    until(lambda: all(latest_time(session) > now for session in sessions), lambda: [each.tail(3) for each in sessions])


def test_without_vagus_an_outage_loses_the_worker(lab: SmallLab, cluster: KubeletCluster) -> None:
    cluster.run_pod("on-a1", lab["a1"])
    sessions = open_sessions(cluster)
    assert_sessions_work(sessions)

    lab.cut_tailscale()
    cut_at = time.time()
    until(lambda: cluster.readiness(lab["a1"])["status"] == "Unknown", "Kubernetes gives up on a1", every_s=1.0)
    assert cluster.readiness(lab["vps"])["status"] == "True"
    assert all(latest_time(session) <= cut_at for session in sessions)


def test_with_vagus_nodes_stay_ready_and_sessions_stay_open(lab: SmallLab, cluster: KubeletCluster) -> None:
    vps, a1 = lab["vps"], lab["a1"]
    connections, flows, sessions = deploy(cluster), TcpFlows(lab), open_sessions(cluster)
    at_first = cluster.readiness(vps), cluster.readiness(a1)

    def stayed_ready() -> bool:
        return (cluster.readiness(vps), cluster.readiness(a1)) == at_first

    def assert_cluster_works(stage: str) -> None:
        """Check all sessions and connections of the earlier stages, and new ones."""
        flows.open(connections, f"{stage}: ")
        flows.assert_all_pass()
        assert_sessions_work(sessions)
        cluster.run_pod(stage, a1)
        assert lab["b1"].run([*cluster.kubectl, "exec", stage, "--", "cat", "/etc/hostname"]).stdout.strip() == stage
        assert stayed_ready()

    assert_cluster_works("before-vagus")
    lab.install()
    for node in (vps, a1):
        until(lambda node=node: "10.42." in node.run(["ip", "rule"]).stdout, "the agent finds the pod network")
        node.run(["nft", "delete table ip no-loop"])
    lab.until_forecast("yes")

    cut_at = lab.cut_tailscale()
    until_settled(lab, "backup")
    assert_cluster_works("during-the-cut")
    # k3s' network policy controller rewrites the filter table like this whenever a pod changes.
    a1.run(["sh", "-ec", "iptables-save -t filter | iptables-restore"])
    assert_holds(stayed_ready, cut_at + OUTAGE_S - time.monotonic(), "a node was not Ready")
    flows.assert_all_pass()
    assert_sessions_work(sessions)
    lab.restore_tailscale()
    until_healthy(lab)
    assert_cluster_works("after-the-failback")

    a1.processes["tailscaled"].stop()
    until_settled(lab, "backup", [("a1", "vps"), ("a1", "b1")])
    assert_cluster_works("without-tailscaled")
    lab.start_tailscaled(a1)
    until_healthy(lab)
    assert_cluster_works("after-the-restart")
