"""Tests that the agent finds and names the pods of a real kubelet, without any access to the API server."""

from __future__ import annotations

import sys
import time
from pathlib import Path
from typing import Any

import pytest

from kubernetes.container_root import ContainerRoot, container_root
from kubernetes.kubelet import KubeletCluster
from kubernetes.programs import programs
from vagus_agent.base.schedule import periods
from vagus_lab.fleet import THREE_HOSTS, running_fleet, until
from vagus_lab.harness.hosts import LabHost

BUSY = "trap exit TERM; while :; do n=0; while [ $n -lt 30000 ]; do n=$((n + 1)); done; sleep 0.3; done"
_LIST_WORKLOADS = """\
from vagus_agent.usage.meter import UsageMeter
from vagus_agent.workloads.processes import RunningContainers
print(*(row.name for row in UsageMeter().measure(60, RunningContainers())[1]))
"""


class OneNodeCluster(KubeletCluster):
    def _start_pod_network(self, root: ContainerRoot, subnet: str) -> None:
        """A single node needs no flannel."""
        bridge = {"type": "bridge", "ipam": {"type": "host-local", "subnet": subnet}}
        root.write("/etc/cni/lab/pods.conflist", {"cniVersion": "1.0.0", "name": "cbr0", "plugins": [bridge]})


def pod_cpu_s(host: LabHost) -> float:
    """Return the CPU time of the pod's shell and its children, from the kernel's counters."""
    script = "cut -d' ' -f14-17 /proc/$(pgrep --oldest --full '^sh -c trap exit')/stat; getconf CLK_TCK"
    *ticks, per_s = map(int, host.run(["sh", "-ec", script]).stdout.split())
    return sum(ticks) / per_s


def assert_pod_is_measured(cluster: KubeletCluster, host: LabHost) -> str:
    """Wait for the rollout, check the first whole minute after it, and return the pod's own name."""

    def running_pod() -> str:
        pods = cluster.server.api("/api/v1/namespaces/default/pods")["items"]
        return pods[0]["metadata"]["name"] if [pod["status"]["phase"] for pod in pods] == ["Running"] else ""

    host.run([*cluster.kubectl, "rollout", "status", "deployment/photo-indexer"], timeout_s=300)
    pod = until(running_pod, "a single pod", every_s=1)
    counters = {time.time(): pod_cpu_s(host)}

    def measured() -> Any:
        counters[time.time()] = pod_cpu_s(host)
        table = cluster.lab.api(f"/api/v1/nodes/{host.name}/usage")
        return table["total"] and min(counters) < table["since"] < table["until"] - periods.USAGE_S / 2 and table

    table = until(measured, "a measurement", 4 * periods.USAGE_S, every_s=1)
    start, end = (min(counters, key=lambda at, key=key: abs(at - table[key])) for key in ("since", "until"))
    cores = (counters[end] - counters[start]) / (end - start)
    [row] = [each for each in table["workloads"] if each["kind"] == "pod"]
    print(f"{pod} used {cores:.3f} cores:", row)  # noqa: T201
    assert row["name"] == "default/photo-indexer"
    assert cores > 0.01
    assert row["cpu"] == pytest.approx(cores, rel=0.2)
    assert 0 < row["memory_bytes"] < 20e6
    return pod


def test_pod_has_the_name_of_its_deployment_before_and_after_a_rollout() -> None:
    with running_fleet(THREE_HOSTS[:2]) as lab:
        vps = lab["vps"]
        vps.run(["mount", "-t", "tmpfs", "-o", "mode=755", "none", "/var/log"])
        with container_root(vps, "bookworm", programs().parent, Path("/var/log")) as root:
            root.share_cgroups()
            cluster = OneNodeCluster(lab)
            cluster.start_node(root)
            cluster.deploy("photo-indexer", vps, BUSY)
            first = assert_pod_is_measured(cluster, vps)

            # The lab's agents run as root, but an installed agent does not.
            as_nobody = ["setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups", sys.executable, "-Ic"]
            assert "pod:default/photo-indexer" in vps.run([*as_nobody, _LIST_WORKLOADS]).stdout.split()

            vps.run([*cluster.kubectl, "rollout", "restart", "deployment/photo-indexer"])
            assert assert_pod_is_measured(cluster, vps) != first
            history = lab.api("/api/v1/nodes/vps/usage/history")
            [series] = [each for each in history["cpu"] if each["kind"] == "pod"]
            assert series["name"] == "default/photo-indexer"
            assert all(series["mean"][-2:])
