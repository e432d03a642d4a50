"""Tests what must hold for every row of the table of faults, alone and beside every other row."""

from __future__ import annotations

import copy
import random
from functools import cache

import pytest

from sim.engine.health_harness import HealthHarness, on_a
from support.advice_table import (
    FIRST_ROUND,
    JOBS,
    NOT_CAUSED,
    OWN_KERNEL,
    RUNTIME_FAULTS,
    SECOND_ROUND,
    WORKLOADS,
    row_name,
)
from support.seed_share import SEED, examples
from unit.controller.core.detect.machine.samples import SAMPLES, Sample, all_of
from vagus_controller.api.metrics import render_metrics
from vagus_controller.config import HealthRule
from vagus_controller.core.detect.machine.fault import fault_id
from vagus_controller.core.notifications.notification import Notification
from vagus_controller.settings.loader import validation_errors
from vagus_faults.spec import ETCD_MEMBER, NOT_READY, THRASHING_LOAD
from vagus_faults.specs import BY_CODE, SPECS
from vagus_lab.offline.notifications import NOON

STEP_S = 60.0
LONGEST_HOLD_S = 4000.0
ROWS = {(spec.code, spec.facts.__name__): spec for spec in SPECS}
# The pairs of rows that cannot both apply, or that are two stages of one fault.
EXCLUSIVE = (
    {"stopped-tailscale-StoppedTailscale", "broken-tailscale-BrokenTailscale"},
    {"stopped-tailscale-StoppedTailscale", "magicdns-failure-NoMagicDns"},
    # The owner's threshold replaces the default limit.
    {"full-disk-FullDisk", "low-disk-space-LowSpace"},
    {"full-disk-FullDisk", "low-disk-space-NearEviction"},
    {"kubernetes-pressure-DiskPressure", "kubernetes-pressure-NodePressure"},
    {"failed-service-StoppedUnit", "unknown-service-state-UnknownUnit"},
    {"failed-service-StoppedUnit", "blind-spot-NoSystemd"},
    {"blind-spot-UnreadCertificates", "kubernetes-api-failure-ApiServerDown"},
    {"blind-spot-UnreadCertificates", "expired-certificate-ClusterCertificate"},
    {"blind-spot-UnreadCertificates", "expiring-certificate-ClusterCertificate"},
    # Without the list of units, vagus does not know whether k3s runs.
    {"blind-spot-UnreadCertificates", "blind-spot-NoSystemd"},
    {"blind-spot-UnreadCertificates", "unknown-service-state-UnknownUnit"},
    {"expired-certificate-ClusterCertificate", "expiring-certificate-ClusterCertificate"},
    # These faults need an agent that watches the cluster.
    {"blind-spot-UnwatchedEtcd", "slow-etcd-disk-SlowEtcdDisk"},
    *(
        {"blind-spot-UnwatchedK3s", str(sample)}
        for sample in SAMPLES
        if "kubernetes" in (sample.fields(0.0) if callable(sample.fields) else sample.fields)
    ),
    # Each of these samples replaces all checks.
    {"blind-spot-UnrunChecks", "blind-spot-UnwatchedChecks"},
    {"dns-failure-DnsFailure", "magicdns-failure-NoMagicDns"},
    {"failed-workload-StoppedWorkload", "blind-spot-OldAgent"},
    {"io-stall-Thrashing", "io-stall-SlowDisk"},
    {"stalling-disk-StallingDisk", "io-stall-SlowDisk"},
    {"stalling-disk-StallingDisk", "slow-etcd-disk-SlowEtcdDisk"},
    {"expiring-tailscale-key-ExpiringKey", "due-tailscale-key-ExpiringKey"},
    # Together, these two are thrashing.
    {"low-memory-LowMemory", "io-stall-SlowDisk"},
    {"thermal-throttling-Throttled", "high-temperature-HighReading"},
)
IN_ADVICE_TABLE = {
    *NOT_CAUSED,
    *(fault.row for fault in (*FIRST_ROUND, *SECOND_ROUND, *OWN_KERNEL, *JOBS, *WORKLOADS, *RUNTIME_FAULTS)),
}
every_sample = pytest.mark.parametrize("sample", SAMPLES, ids=str)


def row(sample: Sample):
    return ROWS[sample.code, sample.facts]


def key(sample: Sample) -> str:
    return f"machine:a/{fault_id(row(sample), sample.subject)}"


def settled_fleet() -> HealthHarness:
    harness = HealthHarness(step_s=STEP_S)
    assert harness.live(420) == []
    return harness


def start(harness: HealthHarness, *samples: Sample, since_s: float = 0.0, limit_s: float = LONGEST_HOLD_S):
    """Add the last sample to the others. Return its notification or None, and the seconds until then."""
    began, fault = harness.now, all_of(*samples, since_s=since_s)
    samples[-1].prepare(harness)
    while harness.now - began < limit_s:
        for sent in harness.live(STEP_S, fault):
            if key(samples[-1]) in sent.faults:
                return sent, harness.now - began
    return None, harness.now - began


@cache
def on_a_healthy_node(name: str) -> tuple[Notification, float]:
    return start(settled_fleet(), next(sample for sample in SAMPLES if str(sample) == name))


def test_every_row_has_a_sample() -> None:
    assert sorted((sample.code, sample.facts) for sample in SAMPLES) == sorted(ROWS)
    assert len(ROWS) == len(SPECS)


def test_a_rule_can_name_every_subject() -> None:
    assert [sample.subject for sample in SAMPLES if validation_errors(HealthRule(name=sample.subject))] == []


def test_every_consequence_is_a_known_code() -> None:
    assert {code for spec in SPECS for code in spec.explains} <= {*BY_CODE, NOT_READY, ETCD_MEMBER, THRASHING_LOAD}


@every_sample
def test_fault_is_short_exported_kept_across_a_restart_and_can_be_ignored(sample: Sample) -> None:
    harness = settled_fleet()
    sent, lasted_s = start(harness, sample)
    assert (sent.what, sent.faults, sent.cause.state) == ("began", {key(sample): sample.code}, sample.code)
    assert len(f"{sent.title} {sent.text}".split()) <= 70
    [advice] = [line for line in sent.text.splitlines() if line.startswith("To do: ")]
    assert "`" not in advice or row_name(row(sample)) in IN_ADVICE_TABLE, (
        "test the command in tests/support/advice_table.py"
    )
    series = f'vagus_node_fault{{code="{sample.code}",node="a",site="a",subject="{sample.subject}"}} 1'
    assert series.encode() in render_metrics(harness.view, 0, 0)
    assert [each.blocks_upgrade for each in harness.view.incidents] == [row(sample).blocks_upgrade]

    fault = all_of(sample, since_s=lasted_s)
    harness.restart()
    if sample.code in ("refused-address", "left-out", "lost-upgrade", "failed-upgrade") or sample.facts in (
        "UnrunChecks",
        "UnwatchedChecks",
    ):
        sample.prepare(harness)
    assert {each.what for each in harness.live(600, fault)} <= {"summary"}
    [listed] = harness.view.nodes[0].health
    assert listed.incident == sent.incident
    assert listed.since_s >= 600 - STEP_S

    harness.set_rules(HealthRule(scope="node", target="a", name=sample.subject))
    [closed] = harness.live(240, fault)
    assert (closed.what, closed.incident) == ("over", sent.incident)
    assert closed.title.startswith("[test] closed")
    assert "no longer watched" in closed.title


@pytest.mark.parametrize("sample", [sample for sample in SAMPLES if sample.readings], ids=str)
def test_fault_stays_open_without_readings_and_ends_with_healthy_ones(sample: Sample) -> None:
    harness = settled_fleet()
    sent, _ = start(harness, sample)
    assert "over" not in {each.what for each in harness.live(600, on_a(system=None))}
    later = harness.live(900 + row(sample).timing.clear_s, on_a(**sample.healthy))
    assert ("over", sent.incident) in [(each.what, each.incident) for each in later]


@pytest.mark.sampled
@pytest.mark.parametrize("is_acknowledged", [False, True], ids=["open", "acknowledged"])
@every_sample
def test_new_fault_beside_an_old_one_is_notified_as_on_a_healthy_node(sample: Sample, is_acknowledged: bool) -> None:
    old, before = sample, settled_fleet()
    first, old_s = start(before, old)
    if is_acknowledged:
        before.engine.incidents.acknowledge(first.incident, before.now, NOON + before.now, who="owner")
    # The pairs grow with the square of the table, so a run tries a share of those that have nothing in common.
    tried = random.Random(f"{SEED} {old}").sample(range(len(SAMPLES)), examples(len(SAMPLES)))
    for j, new in enumerate(SAMPLES):
        if new is old or new.contradicts(old) or {str(old), str(new)} in EXCLUSIVE:
            continue
        is_related = row(old).explains.get(new.code)
        is_close = is_related or old.code in (new.code, *row(new).explains) or old.subject == new.subject
        if not (is_close or j in tried):
            continue
        # Unrelated faults meet in both orders: once with an acknowledgement, and once without.
        i = SAMPLES.index(old)
        if not is_related and (i + j + (i < j)) % 2 != is_acknowledged:
            continue
        # The rows of the table are compared by identity, so the copy must share them.
        harness = copy.deepcopy(before, {id(spec): spec for spec in SPECS})
        alone, alone_s = on_a_healthy_node(str(new))
        sent, took_s = start(harness, old, new, since_s=old_s, limit_s=alone_s)
        [listed] = [
            each for each in harness.view.nodes[0].health if (each.code, each.subject) == (new.code, new.subject)
        ]
        if sent is None and not is_acknowledged and is_related and is_related(old.subject, new.subject):
            assert listed.incident == first.incident, new
            continue
        assert sent is not None, new
        assert (sent.what, sent.title, sent.faults) == ("began", alone.title, alone.faults), new
        assert listed.incident == sent.incident != first.incident, new
        assert listed.since_s <= took_s, new
        assert not harness.engine.incidents.tracker.find(sent.incident, harness.now).acknowledged_by, new
