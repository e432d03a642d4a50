"""Tests the warning before the kubelet evicts pods for lack of disk space."""

from __future__ import annotations

import pytest

from sim.engine.health_harness import Fault, HealthHarness, cluster
from vagus_protocol.messages import ActiveServices, Disk, Units


def node(unit: str, used: dict[str, float], *pressures: str) -> Fault:
    """Return a fleet without access to Kubernetes, unless it has `pressures`. Node a has disks of 500 GB."""
    disks = tuple(Disk(mount=mount, used=share, free_bytes=int((1 - share) * 500e9)) for mount, share in used.items())
    own = {"disks": disks, "units": Units(revision=2, active=ActiveServices(running=(unit,)))}
    shared = {"kubernetes": cluster(pressures=pressures) if pressures else None}
    return lambda name, _: shared | (own if name == "a" else {})


def fleet() -> HealthHarness:
    harness = HealthHarness(step_s=60)
    assert harness.live(600) == []
    return harness


@pytest.mark.parametrize(
    ("unit", "harmless", "used", "limit"),
    [("k3s-agent.service", 0.87, 0.91, "95%"), ("kubelet.service", 0.79, 0.83, "85%")],
)
def test_large_disk_is_notified_before_the_eviction(unit: str, harmless: float, used: float, limit: str) -> None:
    harness = fleet()
    assert harness.live(600, node(unit, {"/": harmless})) == []
    [sent] = harness.live(600, node(unit, {"/": used}))
    assert "disk / is filling up on a" in sent.title
    assert f"evicts pods at {limit}" in sent.text
    assert "logs, volumes and images, run `sudo du -xh -d1 /var/log/pods /var/lib/" in sent.text
    assert harness.live(600, node("ssh.service", {"/": used})) == []
    assert [each.what for each in harness.live(600, node(unit, {"/": harmless}))] == ["over"]


def test_disks_that_the_kubelet_does_not_use_keep_their_limit() -> None:
    assert fleet().live(600, node("k3s.service", {"/": 0.93, "/var": 0.5, "/var/lib/kube": 0.93})) == []


def test_eviction_names_the_disk() -> None:
    [sent] = fleet().live(600, node("k3s.service", {"/": 0.5, "/var/lib/rancher": 0.8, "/nas": 0.85}, "DiskPressure"))
    assert "DiskPressure, and disk /var/lib/rancher is 80% full" in sent.text
