"""Tests what a clean reboot of b excuses, up to the delivered notification. Node a checks a service."""

from __future__ import annotations

import pytest

from sim.engine.engine_harness import NODES
from sim.engine.health_harness import HealthHarness, disk
from vagus_controller.core.assessment.reboots import STARTUP_S
from vagus_lab.offline import messages as build
from vagus_protocol.messages import Etcd, Kubernetes, KubernetesNode, Service

STOPPED = Etcd(answering=False, absence="gone", fault="refused")
NOT_READY = Kubernetes(nodes=tuple(KubernetesNode(name=name, ready=name != "b") for name in NODES))
# What each node reports while something has not started on b.
SYMPTOMS = {
    "etcd": {"b": {"etcd": STOPPED}},
    "Ready": {name: {"kubernetes": NOT_READY} for name in NODES},
    "photos": {"a": {"services": (Service(name="photos", ok=False, reason="connection refused"),)}},
    "DNS": {"c": {"dns": False}},
    "load": {"b": {"runnable": 60, "load1": 60.0, "active_mean": 60.0, "cpu_user": 0.95}},
}


class RebootFleet(HealthHarness):
    def __init__(self):
        super().__init__(step_s=2)
        self.boot, self.booted_at = {}, -86400.0
        assert self.suffer(60) == []

    def suffer(self, seconds, symptoms=None, *, is_away=False):
        def report(node, _):
            if node == "b" and is_away:
                return None
            fields = {"etcd": build.member(node, *(set(NODES) - {node})), "dns": True}
            fields |= {"services": (Service(name="photos", ok=True),)} if node == "a" else {}
            fields |= {**self.boot, "uptime_s": self.now - self.booted_at} if node == "b" else {}
            return fields | (symptoms or {}).get(node, {})

        return self.live(seconds, report)

    def reboot(self, symptoms=None, *, is_clean=True, boot_id="b-b2"):
        if is_clean:
            self.receive("b", "presence", build.goodbye("b"))
        sent = self.suffer(60 if is_clean else 4, symptoms, is_away=True)
        self.boot = {"session": "b-s2", "boot_id": boot_id}
        self.booted_at = self.booted_at if boot_id == "b-b1" else self.now - 2
        self.receive("b", "presence", build.presence("b", "a", "c", **self.boot))
        return sent


@pytest.mark.parametrize("name", SYMPTOMS)
def test_what_stops_before_the_agent_and_starts_after_it_sends_nothing(name):
    fleet, symptoms = RebootFleet(), SYMPTOMS[name]
    sent = fleet.suffer(50, None if name == "load" else symptoms) + fleet.reboot(symptoms)
    assert sent + fleet.suffer(200, symptoms) + fleet.suffer(300) == []


@pytest.mark.parametrize("name", SYMPTOMS)
def test_what_is_still_wrong_after_the_startup_is_reported(name):
    fleet, symptoms = RebootFleet(), SYMPTOMS[name]
    assert fleet.reboot(symptoms) + fleet.suffer(STARTUP_S - 10, symptoms) == []
    [sent] = fleet.suffer(30, symptoms)
    assert name in sent.title


def test_lost_quorum_is_sent_at_once():
    fleet = RebootFleet()
    fleet.reboot()
    leaderless = build.member("a", "b", "c", leader_id="", read_s=None, read_error="no leader", reads_failing_s=60.0)
    [sent] = fleet.suffer(10, {"a": {"etcd": leaderless}, "b": {"etcd": STOPPED}, "c": {"etcd": STOPPED}})
    assert "lost quorum" in sent.title


@pytest.mark.parametrize(
    ("how", "symptoms"),
    [
        ({}, {"c": {"etcd": STOPPED}}),
        ({"boot_id": "b-b1"}, SYMPTOMS["etcd"]),
        ({"is_clean": False}, SYMPTOMS["etcd"]),
    ],
    ids=["another member", "only the agent restarted", "crash"],
)
def test_missing_member_gets_only_the_usual_wait(how, symptoms):
    fleet = RebootFleet()
    fleet.reboot(**how)
    assert any("etcd" in sent.title for sent in fleet.suffer(90, symptoms))


def test_full_disk_is_not_excused():
    fleet = RebootFleet()
    fleet.reboot()
    assert any("full" in sent.title for sent in fleet.suffer(STARTUP_S - 10, {"b": {"disks": disk(1.0)}}))
