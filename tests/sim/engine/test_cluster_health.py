"""Tests the notifications about an etcd member's disk, and about the certificates of Kubernetes."""

from __future__ import annotations

import io

import pytest
from rich.console import Console

from sim.engine.engine_harness import NODES
from sim.engine.health_harness import Fault, HealthHarness, on_a
from vagus_agent.collectors.disk_stalls import DiskStalls
from vagus_controller.ctl.prose import NO_ACTION
from vagus_controller.ctl.quorum import print_quorum
from vagus_lab.offline import messages as build
from vagus_protocol.messages import Certificate, DiskIo

DAY = 86_400
SSD = DiskIo(device="sda", busy=0.02, write_bps=5e4, await_s=0.001)


def member(await_s: float, *others: DiskIo, read_s: float = 0.004, write_bps: float = 5e4) -> Fault:
    card = DiskIo(device="mmcblk0", busy=0.6, write_bps=write_bps, await_s=await_s)
    return on_a(etcd=build.member("a", read_s=read_s), disk_io=(card, *others))


def expires(left_s: float, clock_ahead_s: float = 0) -> Fault:
    certificate = Certificate(where="127.0.0.1:6443", expires_s=left_s)
    return on_a(cluster_certificates=(certificate,), clock_ahead_s=clock_ahead_s)


@pytest.mark.parametrize("stall", [member(7.5), member(7.5, SSD, read_s=1.5)], ids=["only disk", "etcd suffers"])
def test_second_stall_is_notified_and_ends_only_after_hours_without_one(stall: Fault) -> None:
    harness, calm = HealthHarness(), member(0.095)
    assert harness.live(120, calm) + harness.live(20, stall) + harness.live(180, calm) == []
    [sent] = harness.live(10, stall) + harness.live(60, calm)
    assert sent.title.endswith("the disk of a is too slow for etcd")
    assert "mmcblk0 take up to 7.5 s" in sent.text
    assert "SSD" in sent.text
    harness.restart()
    harness.step_s = 120
    assert "over" not in {each.what for each in harness.live(6000, calm)}
    assert [each.what for each in harness.live(2400, calm)] == ["over"]


@pytest.mark.parametrize(
    "fault",
    [member(0.06), member(3.0, SSD), member(3.0, write_bps=9e6), on_a(disk_io=(DiskIo(device="sda", await_s=3.0),))],
    ids=["ordinary card", "another disk", "large copy", "no etcd"],
)
def test_disk_that_does_not_delay_etcd_is_silent(fault: Fault) -> None:
    assert HealthHarness(step_s=60).live(1800, fault) == []


def test_stalls_that_the_mean_latency_hides_are_reported_with_their_length() -> None:
    stalls = DiskStalls()

    def card(node: str, now: float) -> dict[str, object]:
        """The card completes 50 quick writes a second, and stalls from second 61 of every three minutes."""
        etcd = build.member(node, *set(NODES) - {node})
        if node != "a":
            return {"etcd": etcd}
        for at in range(round(now) - 8, round(now) + 1, 2):
            busy_ms = at // 180 * 7500 + min(max(at % 180 - 61, 0) * 1000, 7500)
            writes, wait_ms = 50 * at - busy_ms // 20, busy_ms // 7500 * 7500
            stalls.observe(f"179 0 mmcblk0 0 0 0 0 {writes} 0 0 {wait_ms} 1 {busy_ms} 0", ["mmcblk0"], at)
        disk = DiskIo(device="mmcblk0", busy=0.7, write_bps=5e4, await_s=0.06, stall_s=stalls.latest_s("mmcblk0", now))
        return {"etcd": etcd, "disk_io": (disk,)}

    def quorum() -> str:
        print_quorum(Console(file=(output := io.StringIO()), width=1000), harness.view)
        return output.getvalue()

    harness = HealthHarness()
    assert (harness.live(180, card), stalls.repeated(180)) == ([], {})
    assert NO_ACTION in quorum()
    [sent] = harness.live(180, card)
    assert all("mmcblk0 take up to 7.5 s" in text for text in (sent.text, quorum()))
    assert NO_ACTION not in quorum()
    assert (stalls.repeated(360), stalls.repeated(DAY)) == ({"mmcblk0": 7.5}, {})


def test_alert_at_the_start_of_a_stall_has_the_length_of_the_one_before() -> None:
    harness = HealthHarness()
    assert harness.live(10, member(7.5)) + harness.live(180, member(0.095)) == []
    [sent] = harness.live(60, member(2.0))
    assert "7.5 s" in sent.text


def test_certificate_gets_worse_when_it_expires_and_stays_reported_while_unreadable() -> None:
    harness = HealthHarness(step_s=60)
    assert harness.live(600, expires(14.5 * DAY)) + harness.live(300, expires(-DAY, 300 * DAY)) == []
    [began] = harness.live(600, expires(13 * DAY))
    [worse] = harness.live(600, expires(-60))
    assert (worse.what, worse.incident) == ("worse", began.incident)
    assert harness.live(600, on_a(cluster_certificates=None)) == []
    assert [each.what for each in harness.live(600)] == ["over"]


def test_shared_certificate_alert_gives_each_node_its_remedy() -> None:
    def certificates(node: str, _: float) -> dict[str, object]:
        role = "client" if node == "b" else "server"
        return {"cluster_certificates": (Certificate(role=role, where="127.0.0.1:6443", expires_s=13 * DAY),)}

    [sent] = HealthHarness().live(600, certificates)
    restart_k3s, restart_both = sent.text.split("On b, run `sudo systemctl try-restart")
    assert "On a and c, run `sudo systemctl try-restart" in restart_k3s
    assert "restart vagus-agent" in restart_both
