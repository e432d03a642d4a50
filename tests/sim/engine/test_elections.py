"""Tests the notifications about etcd's elections."""

from __future__ import annotations

from typing import Any

import pytest

from sim.engine.detect.quorum.etcd_harness import STOPPED
from sim.engine.engine_harness import NODES
from sim.engine.health_harness import HealthHarness
from support import wording
from vagus_controller.core.notifications.notification import Notification
from vagus_lab.offline import messages as build
from vagus_protocol.messages import DiskIo


class Cluster(HealthHarness):
    def __init__(self) -> None:
        self.term = 3
        super().__init__()
        self.wait(120)

    @property
    def leader(self) -> str:
        return NODES[self.term % 3]

    @property
    def news(self) -> list[Notification]:
        return [each for each in self.outbox.notifications if each.what not in ("lasts", "summary")]

    def wait(self, seconds: float, **changes: dict[str, Any]) -> None:
        """Run the cluster, with `changes` to the reports of the named nodes."""

        def fields(node: str, _: float) -> dict[str, Any]:
            etcd = build.member(node, *set(NODES) - {node}, term=self.term, leader_id=f"id-{self.leader}")
            return {"etcd": etcd} | changes.get(node, {})

        self.step_s = 60 if seconds >= 600 else 10
        self.live(seconds, fields)

    def elect(self, seconds: float = 10, **former_leader: Any) -> None:
        changes = {self.leader: former_leader}
        self.term += 1
        self.wait(seconds, **changes)


@pytest.mark.parametrize(("gap_s", "times"), [(180, 20), (3600, 5)])
def test_repeated_elections_are_one_notification(gap_s: int, times: int) -> None:
    cluster = Cluster()
    for index in range(times):
        cluster.elect(gap_s)
        if index == 1:
            assert not cluster.news
            cluster.restart()
            cluster.wait(120)
    [sent] = cluster.news
    assert "etcd keeps changing its leader, 3 times in" in sent.title
    assert "etcd's log" in sent.text
    assert len(cluster.view.incidents) == 1


@pytest.mark.parametrize("gap_s", [60, 1200])
def test_alert_about_elections_names_a_disk_that_has_recovered_since(gap_s: int) -> None:
    cluster = Cluster()
    for _ in range(3):
        cluster.wait(10, **{cluster.leader: {"disk_io": (DiskIo(device="mmcblk0", busy=1.0, await_s=0.9),)}})
        cluster.elect(10)
        cluster.wait(gap_s)
    [sent] = cluster.news
    assert "mmcblk0 takes 900 ms" in sent.text
    assert "SSD" in sent.text


@pytest.mark.parametrize("gap_s", [60, 600])
def test_rolling_restarts_are_silent(gap_s: int) -> None:
    cluster = Cluster()
    for _ in range(6):
        cluster.elect(20, etcd=STOPPED)
        cluster.wait(gap_s)
    cluster.wait(600)
    assert not cluster.news


def test_clean_reboots_of_the_leader_are_silent() -> None:
    cluster = Cluster()
    for _ in range(4):
        cluster.restart_agent(cluster.leader)
        cluster.elect(uptime_s=30.0)
        cluster.wait(600)
    assert not cluster.news


def test_leaders_that_keep_crashing_are_notified() -> None:
    cluster = Cluster()
    for _ in range(10):
        cluster.elect(etcd=STOPPED)
        cluster.wait(600)
    [sent] = cluster.news
    assert "etcd keeps changing its leader" in sent.title


def test_reported_overload_explains_elections() -> None:
    cluster = Cluster()
    for _ in range(4):
        cluster.wait(600, a={"runnable": 30})
        cluster.term += 1
    assert [each.title for each in cluster.news] == [f"[test] warning: {wording.LOAD_SPIKE} a"]


def test_elections_shortly_before_restarts_are_each_counted_once() -> None:
    cluster = Cluster()
    for _ in range(3):
        assert not cluster.news
        cluster.elect(90)
        for _ in range(2):
            cluster.restart()
            cluster.wait(60)
    [sent] = cluster.news
    assert "etcd keeps changing its leader, 3 times in" in sent.title
