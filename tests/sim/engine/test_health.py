"""Follows each entry of "What vagus detects" from the agents' reports to its notification and its recovery.

The tests in `REAL_FAULT_TESTS` do the same with real faults.
"""

from __future__ import annotations

import ast
import json
import re
from typing import NamedTuple

import msgspec
import pytest

from sim.engine.engine_harness import NODES
from sim.engine.health_harness import Fault, HealthHarness, cluster, disk, on_a, on_all
from support.sources import REPOSITORY, parsed
from vagus_controller.api.metrics import render_metrics
from vagus_controller.config import HealthRule
from vagus_controller.models.records import Severity
from vagus_controller.mqtt.home_assistant_messages import retained
from vagus_controller.upgrade import health_gate
from vagus_faults.specs import BY_CODE
from vagus_lab.offline import messages as build
from vagus_lab.offline.notifications import notification_kinds as kinds
from vagus_protocol import topics
from vagus_protocol.messages import (
    ActiveServices,
    Certificate,
    DegradedRaid,
    Etcd,
    Kubernetes,
    Process,
    Service,
    Tailscale,
    Throttling,
    Units,
    Unread,
)

FAILED = Units(failed=("my-backup.service",))
STOPPED = Units(revision=2, active=ActiveServices())
REFUSED = (Service(name="web", ok=False, peer="a", reason="refused the connection"),)
OFFLINE = Tailscale(backend_state="Running", offline=True)
BUSY = on_a(cpu_user=0.97, busiest=(Process(name="ffmpeg", count=1, cpu=3.8, rss_bytes=1),))
REQUIRE_K3S = HealthRule(name="k3s.service", action="require")


class Case(NamedTuple):
    row: str
    phrase: str
    fault: Fault
    within_s: float = 180
    healthy: Fault | None = None


def others(node: str) -> list[str]:
    return [name for name in NODES if name != node]


def dead_backup(node: str, _: float) -> dict[str, object]:
    states = {"overlay": "up", "backup": "down"}
    return {"links": tuple(build.link(peer, *each) for peer in others(node) for each in states.items())}


def etcd(*alarms: str) -> Fault:
    return lambda node, _: {"etcd": build.member(node, *others(node), alarms=alarms)}


def runaway_log(node: str, elapsed_s: float) -> dict[str, object]:
    return {"disks": disk(0.4 + 0.6 * elapsed_s / 7000)} if node == "a" else {}


CASES = (
    Case("links", "backup", dead_backup),
    Case("nodes", "not reporting", lambda node, _: None if node == "a" else {}),
    Case("load", "load spike", on_a(active_mean=30.0, runnable=30, load1=30.0)),
    Case("memory", "use reached 98%", on_a(memory_available_bytes=80 << 20)),
    Case("hardware", "power supply", on_a(throttling=Throttling(undervoltage=True))),
    Case("etcd", "NOSPACE", etcd("NOSPACE"), healthy=etcd()),
    Case("expiry", "expires", on_a(certificates=(Certificate(where="vps:8883", expires_s=5 * 86400),))),
    Case("disk space", "is filling up on a\nIt is 93% full", on_a(disks=disk(0.93))),
    Case("disk space", "critical: disk /mnt/my-data is full on a", on_a(disks=disk(1.0)), 30),
    Case("disk space", "running out of inodes", on_a(disks=disk(0.4, inodes_used=0.95))),
    Case("disk space", "is out of inodes", on_a(disks=disk(0.4, inodes_used=1.0)), 30),
    Case("disk space", "will be full in about 60 min", runaway_log, 3900),
    Case("mounts", "turned read-only", on_a(disks=disk(0.4, read_only=True))),
    Case("mounts", "recorded 3 errors", on_a(disks=disk(0.4, errors=3))),
    Case("mounts", "sudo mount '/my usb'", on_a(unread=(Unread(what="/my usb", cause="not-mounted"),))),
    Case("mounts", "sudo mount /mnt/my-nas", on_a(units=Units(failed=("mnt-my\\x2dnas.mount",)))),
    Case("mounts", "1 of 2 disks", on_a(degraded_raids=(DegradedRaid(device="/dev/md0", disks=2, working=1),))),
    Case("services", "journalctl -eu my-backup.service", on_a(units=FAILED)),
    Case("services", "k3s.service keeps restarting", on_a(units=Units(restarting=("k3s.service",)))),
    Case("services", "web is down", lambda node, _: {} if node == "a" else {"services": REFUSED}),
    Case("services", "db is down", on_a(services=(Service(name="db", ok=False),))),
    Case("CPU", "ffmpeg uses the most", BUSY, 3700),
    Case("Kubernetes", "MemoryPressure", on_all(kubernetes=cluster(pressures=("MemoryPressure",)))),
    Case("Kubernetes", "does not answer", on_all(kubernetes=Kubernetes(error="the API server does not answer")), 300),
    Case("Kubernetes", "Ready", on_all(kubernetes=cluster(ready=False))),
    Case("network", "conntrack table is nearly full", on_a(conntrack_used=0.95)),
    Case("network", "coordination server\nThis also affects b, c.", on_all(tailscale=OFFLINE), 1900),
    Case("network", "DNS lookups fail on a\nThis also affects b, c.", on_all(dns=False), healthy=on_all(dns=True)),
    Case("blind spots", "cannot watch /home/pi/data", on_a(unread=(Unread(what="/home/pi/data", cause="EACCES"),))),
    Case("clock", "90 s behind", on_a(clock_ahead_s=-90), 2500),
)


REAL_FAULT_TESTS = {
    "links": "kubernetes/test_node_health.py::test_lost_quorum_and_a_dead_link",
    "nodes": "lab/test_incidents.py::test_dead_node_causes_only_one_incident_even_if_the_controller_crashes",
    "load": "kernel/test_health.py::test_load_spike",
    "memory": "kernel/test_health.py::test_process_that_is_killed_for_lack_of_memory",
    "disk space": "ansible/test_health.py::test_restart_loop_and_full_disk_are_notified",
    "mounts": "kernel/test_health.py::test_degraded_raid_and_file_system_errors",
    "services": "ansible/test_health.py::test_faults_of_services_and_mounts_are_notified",
    "CPU": "tailscale/test_slow_faults.py::test_busy_cpu_and_filling_disk",
    "Kubernetes": "kubernetes/test_node_health.py::test_pressure_not_ready_and_a_hung_api_server",
    "network": "tailscale/test_health.py::test_full_conntrack_table",
    "blind spots": "ansible/test_advice.py::test_first_advice_ends_the_fault",
    "clock": "tailscale/test_health.py::test_wrong_clock",
    "hardware": "kernel/test_health.py::test_hanging_network_disk",
    "etcd": "kubernetes/test_node_health.py::test_lost_quorum_and_a_dead_link",
    "expiry": "kernel/test_health.py::test_expiring_certificate",
}


def test_every_row_of_the_manual_has_a_case_and_a_test_with_a_real_fault() -> None:
    section = (REPOSITORY / "docs/alerts.md").read_text().split("## What vagus detects")[1].split("\n## ")[0]
    rows = set(re.findall(r"^\| \[?(\w[\w ]*\w)", section, re.MULTILINE)) - {"subject"}
    assert rows == {case.row for case in CASES} == REAL_FAULT_TESTS.keys()
    for file, name in (test.split("::") for test in REAL_FAULT_TESTS.values()):
        body = parsed(REPOSITORY / "tests" / file).body
        assert name in (node.name for node in body if isinstance(node, ast.FunctionDef))


def test_every_code_is_in_the_reference() -> None:
    page = (REPOSITORY / "docs/reference/health.md").read_text()
    assert [code for code in BY_CODE if f"`{code}`" not in page] == []


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.phrase)
def test_fault_and_recovery_are_each_notified_once(case: Case) -> None:
    harness = HealthHarness()
    assert harness.live(20, case.healthy) == []
    [sent] = harness.live(case.within_s, case.fault)
    assert case.phrase in f"{sent.title}\n{sent.text}"
    assert harness.view.severity is not Severity.OK
    # A new controller process must not take the time that it needs to find the fault again for a recovery.
    harness.restart()
    assert set(kinds(harness.live(450, case.fault))) <= {"summary"}
    assert kinds(harness.live(600 if case.within_s > 300 else 270, case.healthy)) == ["over"]
    assert harness.view.severity is Severity.OK


HARMLESS = {
    "large disk": (on_a(disks=disk(0.96, 4000)), 300),
    "restart of a service": (on_a(units=FAILED, services=REFUSED), 100),
    "restart of k3s": (on_all(kubernetes=Kubernetes(error="refused"), units=STOPPED), 100),
    "slow boot": (lambda _, elapsed_s: {"uptime_s": elapsed_s, "units": STOPPED, "services": REFUSED}, 260),
    "port without a cable": (on_a(units=Units(failed=("NetworkManager-wait-online.service",), revision=1)), 300),
    "lost list of services": (on_a(units=Units(revision=7)), 620),
    "wrong clock on the controller": (on_all(clock_ahead_s=500), 2500),
}


@pytest.mark.parametrize("name", HARMLESS)
def test_harmless_event_sends_nothing(name: str) -> None:
    harness, (fault, seconds) = HealthHarness(REQUIRE_K3S), HARMLESS[name]
    assert harness.live(seconds, fault) + harness.live(60) == []


def test_stopped_service_is_a_fault_only_while_it_is_required() -> None:
    harness, fault = HealthHarness(), on_a(units=STOPPED)
    assert harness.live(180, fault) == []
    harness.set_rules(REQUIRE_K3S)
    [sent] = harness.live(180, fault)
    assert "systemctl start k3s.service" in sent.text
    harness.set_rules()
    assert kinds(harness.live(300, fault)) == ["over"]


def test_required_service_on_a_node_without_systemd_is_reported_as_unknown() -> None:
    [sent] = HealthHarness(REQUIRE_K3S).live(960, on_a(units=None))
    assert "the state of k3s.service on a is unknown" in sent.title


def test_ignoring_ends_the_incident_of_that_node_only() -> None:
    harness, fault = HealthHarness(), on_all(units=FAILED)
    harness.live(180, fault)
    harness.set_rules(HealthRule(scope="node", target="a", name="my-*"))
    [sent] = harness.live(300, fault)
    assert "no longer watched" in sent.title
    assert [node.name for node in harness.view.nodes if node.severity is Severity.OK] == ["a"]


def test_fault_does_not_end_while_systemd_cannot_be_read() -> None:
    harness = HealthHarness()
    harness.live(180, on_a(units=FAILED))
    [sent] = harness.live(600, on_a(units=Units(error="no answer")))
    assert (sent.what, list(sent.faults.values())) == ("began", ["blind-spot"])


@pytest.mark.parametrize("has_etcd", [False, True])
def test_full_disk_that_stops_k3s_is_one_incident_that_names_the_disk(has_etcd: bool) -> None:
    def fault(node: str, elapsed_s: float) -> dict[str, object]:
        fields = etcd()(node, elapsed_s) if has_etcd else {}
        if elapsed_s > 100:
            fields["kubernetes"] = cluster(ready=False, pressures=("DiskPressure",))
        if node == "a":
            fields["disks"] = disk(1.0)
        if node == "a" and elapsed_s > 60:
            fields |= {"units": Units(restarting=("k3s.service",)), "kubernetes": Kubernetes(error="refused")}
            fields["etcd"] = Etcd(answering=False, absence="gone", fault="refused") if has_etcd else None
        return fields

    harness = HealthHarness()
    sent = harness.live(600, fault)
    assert "disk /mnt/my-data is full on a" in sent[0].title
    # The risk to etcd's quorum concerns the whole cluster, and gets an update.
    assert [each.incident for each in sent] == [sent[0].incident] * (1 + has_etcd)
    assert kinds(harness.live(600, etcd() if has_etcd else None)) == ["over"]


def test_faults_that_a_node_already_has_arrive_in_one_notification() -> None:
    harness = HealthHarness()
    harness.live(30, on_a(units=None, disks=disk(0.93, errors=1)))
    [sent] = harness.live(600, on_a(units=FAILED, disks=disk(0.93, errors=1), services=REFUSED))
    assert all(phrase in sent.text for phrase in ("93% full", "1 error", "my-backup.service", "web is down"))
    assert len(sent.faults) == len(harness.view.incidents) == 4


def test_fault_reaches_prometheus_and_home_assistant_but_blocks_no_upgrade() -> None:
    harness = HealthHarness()
    harness.live(180, on_a(units=FAILED))
    view = harness.view
    series = b'vagus_node_fault{code="failed-service",node="a",site="a",subject="my-backup.service"} 1'
    assert series in render_metrics(view, 0, 0)
    states = (json.loads(retained(view, "ha")[topics.assistant("test", f"nodes/{node}")]) for node in "ab")
    assert [state["faults"] for state in states] == [["failed-service my-backup.service"], []]

    def blockers() -> list[str]:
        fleet = json.loads(msgspec.json.encode(harness.view))
        return health_gate.blockers({"fleet": fleet, "plans": [], "drills": []}, list(NODES))

    assert blockers() == []
    harness.live(30, on_a(disks=disk(1.0)))
    assert len(blockers()) == 1
