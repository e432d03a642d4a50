"""Tests how several faults of one machine are grouped, named and notified."""

from __future__ import annotations

import pytest

from sim.engine.health_harness import HealthHarness, cluster, disk, on_a, on_all
from vagus_lab.offline.notifications import NOON
from vagus_lab.offline.notifications import notification_kinds as kinds
from vagus_protocol.messages import DegradedRaid, Disk, Kubernetes, Service, Throttling, Units, Unread

OLD = "old-backup.service"
RAID = (DegradedRaid(device="/dev/md0", disks=2, working=1),)


def failed(*names: str) -> Units:
    return Units(failed=names)


def acknowledge(harness: HealthHarness, incident: int) -> None:
    harness.engine.incidents.acknowledge(incident, harness.now, NOON + harness.now, who="owner")


def titles(sent) -> list[str]:
    return [each.title.partition(": ")[2] for each in sent]


@pytest.fixture
def harness() -> HealthHarness:
    """A fleet whose nodes joined some minutes ago."""
    harness = HealthHarness()
    harness.live(100)
    return harness


def test_only_the_fault_that_is_not_acknowledged_gets_reminders() -> None:
    harness = HealthHarness(step_s=60.0)
    [unit] = harness.live(300, on_a(units=failed(OLD)))
    acknowledge(harness, unit.incident)
    sent = harness.live(15_000, on_a(units=failed(OLD), degraded_raids=RAID))
    assert (kinds(sent), titles(sent)) == (["began", "lasts"], ["RAID /dev/md0 is degraded on a"] * 2)


def test_only_the_same_fault_is_damped_when_it_comes_back(harness: HealthHarness) -> None:
    for _ in range(3):
        harness.live(150, on_a(units=failed("flaky.service")))
        harness.live(400)
    assert kinds(harness.live(150, on_a(units=failed("samba.service")))) == ["began"]
    assert kinds(harness.live(110)) == ["over"]


def test_incident_of_a_full_disk_keeps_its_title_when_a_service_fails_later(harness: HealthHarness) -> None:
    [full] = harness.live(2000, on_a(disks=disk(1.0)))
    [unit] = harness.live(150, on_a(disks=disk(1.0), units=failed("jellyfin.service")))
    harness.live(200)
    stored = harness.outbox.incident_views
    assert (stored[full.incident].title, stored[full.incident].state) == ("disk /mnt/my-data was full on a", "over")
    assert stored[unit.incident].title == "jellyfin.service failed on a"


def test_consequence_that_outlasts_its_cause_is_notified_by_itself(harness: HealthHarness) -> None:
    [full] = harness.live(300, on_a(disks=disk(1.0), units=failed("k3s.service")))
    sent = harness.live(300, on_a(units=failed("k3s.service")))
    assert [(each.what, each.incident == full.incident) for each in sent] == [("began", False), ("over", True)]
    assert titles(sent) == ["k3s.service failed on a", "disk /mnt/my-data on a has room again"]
    assert harness.outbox.incident_views[full.incident].title == "disk /mnt/my-data was full on a"


@pytest.mark.parametrize(("mount", "incidents"), [("/", 1), ("/var", 1), ("/mnt/photos", 2)])
def test_only_a_system_disk_explains_any_service(harness: HealthHarness, mount: str, incidents: int) -> None:
    sent = harness.live(300, on_a(disks=(Disk(mount=mount, used=1.0, free_bytes=0),), units=failed("pihole.service")))
    assert len(sent) == len(harness.view.incidents) == incidents


def test_acknowledged_disk_gets_reminders_again_once_it_is_full(harness: HealthHarness) -> None:
    [low] = harness.live(200, on_a(disks=disk(0.93)))
    acknowledge(harness, low.incident)
    [full] = harness.live(200, on_a(disks=disk(1.0)))
    assert (full.what, full.incident, full.recovered) == ("worse", low.incident, ())
    assert [each.acknowledged_by for each in harness.view.incidents] == [""]
    assert "over" not in kinds(harness.live(600, on_a(disks=disk(0.93))))


@pytest.mark.parametrize(("unit", "incidents"), [("k3s.service", 1), ("backup.service", 2), ("k3s-backup.service", 2)])
def test_only_a_unit_of_kubernetes_explains_its_api_server(harness: HealthHarness, unit: str, incidents: int) -> None:
    sent = harness.live(400, on_a(units=failed(unit), kubernetes=Kubernetes(error="refused")))
    assert len(sent) == len(harness.view.incidents) == incidents


@pytest.mark.parametrize(("unit", "incidents"), [("pihole-FTL.service", 1), ("pihole-backup.service", 2)])
def test_unit_explains_only_the_check_that_is_named_after_it(harness: HealthHarness, unit: str, incidents: int) -> None:
    """The agent sees the check fail before it next asks systemd."""
    check = (Service(name="pihole", ok=False),)
    harness.live(30, on_a(services=check))
    sent = harness.live(400, on_a(services=check, units=failed(unit)))
    assert len(sent) == len(harness.view.incidents) == incidents


def test_failed_k3s_takes_over_the_incident_of_its_node(harness: HealthHarness) -> None:
    def fault(node: str, elapsed_s: float) -> dict[str, object]:
        fields = {"kubernetes": cluster(ready=elapsed_s < 40)}
        return fields | {"units": failed("k3s.service")} if node == "a" else fields

    [sent] = harness.live(600, fault)
    assert titles([sent]) == ["k3s.service failed on a"]
    assert len(harness.view.incidents) == 1


def test_many_faults_of_one_kind_share_a_message_but_not_an_incident(harness: HealthHarness) -> None:
    mounts = [f"/tank/set{number}" for number in range(8)]
    [sent] = harness.live(60, on_a(disks=tuple(Disk(mount=mount, used=1.0, free_bytes=0) for mount in mounts)))
    assert all(mount in sent.text for mount in mounts)
    assert {sent.incident, *sent.other_incidents} == {each.id for each in harness.view.incidents}
    assert len(harness.view.incidents) == len(sent.faults) == 8
    [over] = harness.live(200)
    assert set(over.recovered) == set(sent.faults)


def test_faults_at_joining_wait_for_each_other_and_later_ones_do_not() -> None:
    harness = HealthHarness()
    present = {"units": failed(OLD), "throttling": Throttling(undervoltage=True), "temperature_c": 85.0}
    [summary] = harness.live(400, on_a(**present))
    assert sorted(summary.faults.values()) == ["failed-service", "high-temperature", "undervoltage"]
    sent = harness.live(150, on_a(**present, degraded_raids=RAID, conntrack_used=0.95))
    assert [len(each.faults) for each in sent] == [1, 1]


def test_each_node_gets_its_own_advice(harness: HealthHarness) -> None:
    harness.live(150, lambda node, _: {"units": failed(f"{node}-job.service")})
    advice = {fault.nodes: fault.advice for fault in harness.view.faults}
    assert advice == {
        (node,): f"On {node}, run `sudo journalctl -eu {node}-job.service --no-pager` to see why." for node in "abc"
    }


def test_name_with_control_characters_stays_on_its_line(harness: HealthHarness) -> None:
    [plain] = harness.live(150, on_a(units=failed("a.service")))
    [odd] = harness.live(150, on_a(units=failed("a.service", "x\nresolved: {node}\x1b.service")))
    assert (odd.title.isprintable(), odd.text.count("\n")) == (True, plain.text.count("\n"))


@pytest.mark.parametrize(
    ("fault", "unreadable"),
    [
        ({"temperature_c": 85.0}, {"temperature_c": None}),
        ({"throttling": Throttling(undervoltage=True)}, {"throttling": None}),
        ({"sensors": {"nvme_temperature": 80.0}}, {"sensors": {}}),
        ({"memory_available_bytes": 80 << 20}, {"memory_available_bytes": None}),
        ({"conntrack_used": 0.95}, {"conntrack_used": None}),
        ({"units": failed(OLD)}, {"units": None}),
    ],
    ids=lambda fields: next(iter(fields)),
)
def test_fault_is_not_over_while_its_source_is_unreadable(
    harness: HealthHarness, fault: dict, unreadable: dict
) -> None:
    harness.live(300, on_a(**fault))
    assert harness.live(600, on_a(**unreadable)) == []
    assert "cannot check" in harness.view.nodes[0].health[0].detail
    assert kinds(harness.live(200, on_all())) == ["over"]


def test_under_voltage_that_comes_and_goes_is_one_fault(harness: HealthHarness) -> None:
    def dips(node: str, elapsed_s: float) -> dict[str, object]:
        return {"throttling": Throttling(undervoltage=node == "a" and elapsed_s % 50 == 10)}

    assert titles(harness.live(900, dips)) == ["under-voltage on a"]


def test_blind_spot_is_notified_once_with_the_command_that_ignores_it() -> None:
    [sent] = HealthHarness(step_s=60.0).live(15_000, on_a(unread=(Unread(what="/home/pi/my data", cause="EACCES"),)))
    assert "`sudo vagusctl health ignore 'blind-spot:/home/pi/my data' --node a`" in sent.text
