"""Tests that Ignore covers the fault that was tapped, and nothing worse or different."""

from __future__ import annotations

from collections import defaultdict
from typing import Any

import pytest

from sim.engine.health_harness import HealthHarness, cluster, disk, on_a, on_all
from unit.controller.core.detect.machine.samples import SAMPLES, all_of
from vagus_controller.config import HealthRule, Threshold
from vagus_controller.core.detect.machine.rules import rules_of
from vagus_controller.core.detect.machine.variants import MILDER_STAGES, VARIANTS, parse_rule
from vagus_controller.settings.loader import validation_errors
from vagus_protocol.messages import DegradedPool, DegradedRaid, Throttling, Units, Unread, WornDisk

MOUNT = "/mnt/my-data"
NEARLY_FULL, FULL = {"disks": disk(0.91)}, {"disks": disk(1.0)}
HOT = {"temperature_c": 85.0}


def raid(working: int, **fields: Any) -> dict[str, Any]:
    return {"degraded_raids": (DegradedRaid(device="/dev/md0", disks=4, working=working, **fields),)}


def pool(state: str) -> dict[str, Any]:
    return {"degraded_pools": (DegradedPool(type="zfs", name="tank", state=state),)}


def worn(**fields: Any) -> dict[str, Any]:
    return {"worn_disks": (WornDisk(device="/dev/mmcblk0", life_used=0.9, **fields),)}


def settled(*rules: HealthRule) -> HealthHarness:
    harness = HealthHarness(*rules, step_s=60.0)
    harness.live(420)
    return harness


def tap_ignore(harness: HealthHarness) -> str:
    [fault] = harness.view.nodes[0].health
    rule = HealthRule(scope="node", target="a", name=fault.rule)
    assert not validation_errors(rule)
    harness.set_rules(*harness.config.health, rule)
    return fault.rule


def ignoring(fields: dict[str, Any], *thresholds: Threshold) -> HealthHarness:
    harness = settled()
    harness.set_thresholds(*thresholds)
    harness.live(480, on_a(**fields))
    tap_ignore(harness)
    assert [sent.what for sent in harness.live(300, on_a(**fields))] == ["over"]
    return harness


def test_every_row_can_be_ignored_on_its_own_and_stays_visible() -> None:
    rows = defaultdict(set)
    for sample in SAMPLES:
        harness, fault = settled(), all_of(sample)
        sample.prepare(harness)
        assert any(harness.live(60, fault) for _ in range(70)), sample
        rule = tap_ignore(harness)
        [closed] = harness.live(300, fault)
        assert "no longer watched" in closed.title, sample
        view = harness.view
        assert ([each.rule for each in view.nodes[0].ignored_faults], view.nodes[0].health) == ([rule], ()), sample
        assert "1 ignored fault" in view.summary
        # Release 0.7 compares the whole name with the subject.
        assert not rules_of([HealthRule(name=rule)], "a", "").ignores(sample.subject)
        rows[parse_rule(rule)[0]].add(sample.facts)
    # These rows describe the same fault, or never have the same subject. Give any other new row its own variant.
    assert {variant: facts for variant, facts in rows.items() if len(facts) > 1} == {
        "low-disk-space": {"LowSpace", "NearEviction"},
        "read-only-disk": {"ReadOnlyDisk", "ReadOnlyVolume"},
        "disk-errors": {"DiskErrors", "BtrfsErrors"},
        "degraded-raid": {"DegradedRaid", "DegradedPool"},
        "failed-service": {"FailedUnit", "FailedJob"},
        "failed-workload": {"DeadWorkload", "FailedUserService"},
        "blind-spot": {
            "Unread",
            "OmittedMounts",
            "NoSystemd",
            "OldAgent",
            "RuntimeProblem",
            "RepeatingService",
            "UnreadableContainer",
            "UnwatchedEtcd",
            "UnwatchedK3s",
            "UnwatchedServices",
            "UnreadCertificates",
            "UnrunChecks",
            "UnwatchedChecks",
        },
    }


NEWS = {
    "full-disk": (NEARLY_FULL, FULL),
    "read-only-disk": (NEARLY_FULL, {"disks": disk(0.91, read_only=True)}),
    "low-inodes": (NEARLY_FULL, {"disks": disk(0.91, inodes_used=0.95)}),
    "no-inodes": (FULL, {"disks": disk(1.0, inodes_used=1.0)}),
    "unreadable-disk": ({"disks": disk(0.4, errors=1)}, {"disks": (), "unread": (Unread(what=MOUNT, cause="EIO"),)}),
    "few-spare-blocks": (worn(), worn(lacks_spares=True)),
    "several-disks-lost": (raid(3), raid(2)),
    "inactive-raid": (raid(3), raid(0, inactive=True)),
    "failed-pool": (pool("DEGRADED"), pool("SUSPENDED")),
    "thermal-throttling": (HOT, HOT | {"throttling": Throttling(throttled=True)}),
    "failed-service": ({"units": Units(restarting=("x.service",))}, {"units": Units(failed=("x.service",))}),
    "kubernetes-pressure": (
        {"kubernetes": cluster(pressures=("PIDPressure",))},
        {"kubernetes": cluster(pressures=("MemoryPressure", "PIDPressure"))},
    ),
}


@pytest.mark.parametrize("variant", NEWS)
def test_worse_or_different_fault_of_the_same_subject_is_notified(variant: str) -> None:
    tapped, later = NEWS[variant]
    harness = ignoring(tapped)
    [sent] = harness.live(480, on_a(**later))
    assert list(sent.faults.values()) == [VARIANTS[variant]]
    assert [parse_rule(fault.rule)[0] for fault in harness.view.nodes[0].health] == [variant]


def test_full_disk_is_critical_although_its_threshold_is_ignored() -> None:
    [sent] = ignoring(NEARLY_FULL, Threshold(disk_used=0.8)).live(120, on_a(**FULL))
    assert "critical" in sent.title


def test_ignored_disk_that_starts_to_grow_is_notified_before_it_is_full() -> None:
    harness = ignoring(NEARLY_FULL)
    [sent] = harness.live(6000, lambda node, at: {"disks": disk(0.91 + at / 90_000)} if node == "a" else {})
    assert "will be full in" in sent.text


@pytest.mark.parametrize("kind", ["ext4", "btrfs"])
def test_ignored_disk_errors_are_notified_when_they_rise_clearly(kind: str) -> None:
    harness = ignoring({"disks": disk(0.4, errors=20, type=kind)})
    assert harness.live(300, on_a(disks=disk(0.4, errors=35, type=kind))) == []
    harness.restart()
    risen = on_a(disks=disk(0.4, errors=45, type=kind))
    [sent] = (each for each in harness.live(600, risen) if each.what != "summary")
    assert "45 errors, up from 20" in sent.text
    assert tap_ignore(harness) == f"rising-disk-errors:{MOUNT}"
    assert [each.what for each in harness.live(300, risen)] == ["over"]


def test_return_to_the_ignored_stage_is_no_recovery() -> None:
    harness = ignoring(NEARLY_FULL)
    harness.live(300, on_a(**FULL))
    [sent] = harness.live(1200, on_a(**NEARLY_FULL))
    assert f'"disk {MOUNT} is full on a" has eased to the level that is ignored' in sent.title


def test_ignored_fault_is_no_recovery_even_if_the_controller_restarts_at_once() -> None:
    harness = settled()
    harness.live(300, on_a(**NEARLY_FULL))
    harness.set_rules(HealthRule(name=f"low-disk-space:{MOUNT}"))
    assert harness.live(harness.step_s, on_a(**NEARLY_FULL)) == []
    harness.restart()
    [closed] = harness.live(180, on_a(**NEARLY_FULL))
    assert "no longer watched" in closed.title


def test_worse_stage_that_keeps_returning_is_one_recurring_incident() -> None:
    harness = ignoring(NEARLY_FULL)
    rounds = [harness.live(180, on_a(**FULL)) + harness.live(1200, on_a(**NEARLY_FULL)) for _ in range(5)]
    assert rounds[0]
    assert rounds[3:] == [[], []]
    assert [each.times for each in harness.view.incidents] == [5]


@pytest.mark.parametrize("restarts", [False, True])
def test_recurring_fault_can_be_ignored_between_its_occurrences(restarts: bool) -> None:
    harness = settled()
    for _ in range(3):
        harness.live(300, on_a(**NEARLY_FULL))
        harness.live(900)
    if restarts:
        harness.restart()
    harness.set_rules(HealthRule(name=f"low-inodes:{MOUNT}"))
    harness.live(600)
    [incident] = harness.engine.incidents.tracker.open(harness.now)
    harness.set_rules(HealthRule(name=incident.troubles[0].rule))
    [closed] = harness.live(180)
    assert "no longer watched" in closed.title
    assert harness.view.incidents == ()


def test_milder_stage_stays_ignored_and_a_recovery_ends_the_count() -> None:
    harness = ignoring(FULL)
    assert harness.live(600, on_a(**NEARLY_FULL)) == []
    assert [fault.code for fault in harness.view.nodes[0].ignored_faults] == ["low-disk-space"]
    assert harness.live(300) == []
    assert "ignored" not in harness.view.summary


def test_ignored_fault_survives_a_restart_and_is_notified_after_an_undo() -> None:
    harness = ignoring(NEARLY_FULL)
    harness.restart()
    assert harness.live(60, on_a(**NEARLY_FULL)) == []
    assert harness.view.nodes[0].ignored_faults[0].since_s > 600
    harness.set_rules()
    [sent] = (each for each in harness.live(300, on_a(**NEARLY_FULL)) if each.what != "summary")
    assert "filling up" in sent.title


def test_rule_for_a_subject_ignores_all_its_faults_but_shows_them() -> None:
    harness = settled(HealthRule(name=MOUNT))
    assert harness.live(600, on_a(disks=disk(1.0, read_only=True))) == []
    assert harness.view.nodes[0].full_disk
    assert "apart from 2 ignored faults" in harness.view.summary


def test_node_that_ignores_a_shared_fault_does_not_hide_it_on_others() -> None:
    [sent] = ignoring({"dns": False}).live(600, on_all(dns=False))
    assert "DNS lookups fail on b" in sent.title


@pytest.mark.parametrize(
    ("rule", "subject", "is_ignored"),
    [
        (HealthRule(name="failed-service:*.service"), "job.service", True),
        (HealthRule(name="failed-service:job[1].service"), "job[1].service", True),
        (HealthRule(name="failed-service:job[1].service"), "job1.service", False),
        (HealthRule(name="failed-service:*.service", scope="node", target="a"), "k3s.service", False),
        (HealthRule(name="failed-service:k3s.service"), "k3s.service", False),
        (HealthRule(name="failed-service:k3s.service", scope="node", target="a"), "k3s.service", True),
    ],
)
def test_patterns_and_required_services(rule: HealthRule, subject: str, is_ignored: bool) -> None:
    required = HealthRule(name="k3s.service", action="require", scope="node", target="a")
    assert rules_of([rule, required], "a", "").ignores(subject, ["failed-service"]) is is_ignored


@pytest.mark.parametrize("name", ["low-disk:/", "low-disk-space:", "low-disk-space", "undervoltage:/"])
def test_rule_that_can_match_no_fault_is_refused(name: str) -> None:
    assert validation_errors(HealthRule(name=name))


def test_stages_are_known_variants() -> None:
    assert {each for worse, milder in MILDER_STAGES.items() for each in (worse, *milder)} <= VARIANTS.keys()
