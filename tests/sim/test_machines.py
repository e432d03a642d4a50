"""Runs machines through overlapping faults, and proves each of the checks in `machines/checks.py` with mutants.

A mutant is the product with one part replaced, as a careless change might leave it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import inf
from typing import Any

import pytest

from sim.machines import schedule
from sim.machines.checks import CHECKS, judge
from sim.machines.fleet import MachineFleet
from sim.machines.replay import explain
from support.seed_share import sixth
from unit.controller.core.detect.machine.samples import SAMPLES
from vagus_agent.collectors.units import UnitProbe
from vagus_controller.core.detect.machine import detector, fault
from vagus_controller.core.detect.machine.tracker import FaultTracker
from vagus_controller.core.incidents import causes, machine_causes, occurrences
from vagus_controller.core.incidents.incident import Incident
from vagus_controller.core.notifications.manager import IncidentManager
from vagus_controller.core.notifications.policy import NotificationPolicy
from vagus_controller.history.saved_state import StatePersistence
from vagus_faults import specs
from vagus_faults.spec import never
from vagus_lab.soak.schedule import TimedFault

Patch = Callable[[pytest.MonkeyPatch], None]

SEEDS = range(24)
CASES = {
    "old failed job": "job-fails:oslo:100:700 api:oslo:300:500",
    "acknowledged cause": "disk-full:oslo:100:700 ack-disk-full:oslo:200:10 unit-stops:oslo:300:500",
    "late failure": "disk-full:oslo:100:2400 unit-stops:oslo:2100:400",
    "lasting consequence": "disk-full:oslo:100:300 unit-stops:oslo:130:1000",
    "voltage dips": "voltage-dips:oslo:100:500",
    "crash before sending": "raid:oslo:100:700 crash-before-send::200:100",
    # Seed 57 found this case.
    "early crash": "controller-crash::130:220 unmounted:berlin:230:400 low-memory:berlin:300:330",
    "summary waits": "channel-down::0:700 raid:oslo:0:400 conntrack:oslo:0:1000",
    "acknowledged neighbour": "job-fails:oslo:100:4100 raid:oslo:200:4000 ack-job-fails:oslo:400:10",
    # Seed 262794004 found this case. The last fault keeps the run going until the job's recovery is due.
    "acknowledged repeat": "job-fails:oslo:100:300 ack-job-fails:oslo:300:10 job-fails:oslo:600:300 raid:oslo:9500:10",
    "delayed recovery": "pressure:oslo:540:180 crash-before-send::670:700 channel-down::1310:200 "
    "crash-before-send::1460:700 pressure:oslo:2130:180",
    "lasting blind spot": "sensors-fail:oslo:100:4000",
    "unreadable sensor": "hot:oslo:100:900 sensors-fail:oslo:500:300",
    "hanging disk": "disk-full:oslo:100:700 disk-hangs:oslo:200:400",
    "hanging systemd": "unit-fails:oslo:100:700 systemd-hangs:oslo:300:400",
    "unreadable memory": "oom-kills:oslo:100:900 memory-unreadable:oslo:200:600",
    "crash while hidden": "hot:oslo:100:1300 sensors-fail:oslo:500:800 controller-crash::600:10",
    "new agent": "slow-loop:oslo:0:1600 agent-stop:oslo:800:10",
    "reboot": "slow-loop:oslo:0:1700 reboot:oslo:800:60",
    "silent peer": "peer-check-fails:oslo:100:900 broker-cut:oslo:300:300",
    "silent checker": "peer-check-fails:oslo:100:900 broker-cut:berlin:300:300",
    "shared server": "coordination:berlin:0:1900 coordination:oslo:100:2500",
}


def sets(target: object, name: str, value: object) -> Patch:
    return lambda patch: patch.setattr(target, name, value)


def changes_row(code: str, column: str, change: Callable[[Any], object]) -> Patch:
    def mutate(patch: pytest.MonkeyPatch) -> None:
        for row in specs.SPECS:
            if row.code == code:
                patch.setitem(vars(row), column, change(getattr(row, column)))

    return mutate


def never_hidden(code: str) -> Patch:
    return changes_row(code, "is_hidden", lambda _: never)


def reports_only_the_oldest_fault(patch: pytest.MonkeyPatch) -> None:
    original = detector._leading_stages
    patch.setattr(detector, "_leading_stages", lambda records: dict(list(original(records).items())[-1:]))


def never_releases_a_consequence(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(causes, "_OUTLASTS_S", inf)
    patch.setattr(causes, "LINGERS_S", inf)


def forgets_unsent_notifications(patch: pytest.MonkeyPatch) -> None:
    original = IncidentManager.save

    def save(self: IncidentManager, now: float, *, final: bool = False) -> None:
        with patch.context() as while_saving:
            while_saving.setattr(self._outbox, "unsent", list)
            original(self, now, final=final)

    patch.setattr(IncidentManager, "save", save)


def acknowledges_every_incident(patch: pytest.MonkeyPatch) -> None:
    original = IncidentManager.acknowledge

    def acknowledge(self: IncidentManager, _incident: int, now: float, wall: float, *, who: str) -> None:
        for incident in self.tracker.open(now):
            original(self, incident.id, now, wall, who=who)

    patch.setattr(IncidentManager, "acknowledge", acknowledge)


# Each entry is the check that must fail, the case in which it must fail, and the mutant.
MUTANTS: list[tuple[str, str, Patch]] = [
    ("missed-fault", "old failed job", reports_only_the_oldest_fault),
    ("missed-fault", "old failed job", sets(machine_causes, "explains", lambda *facts: facts[-1] > 0)),
    ("missed-fault", "acknowledged cause", sets(Incident, "is_unanswered", True)),
    ("missed-fault", "late failure", sets(fault, "_EFFECT_WITHIN_S", inf)),
    ("missed-fault", "lasting consequence", never_releases_a_consequence),
    ("missed-fault", "voltage dips", changes_row("undervoltage", "timing", lambda t: t._replace(comes_and_goes=False))),
    ("missed-fault", "crash before sending", forgets_unsent_notifications),
    ("missed-fault", "early crash", sets(StatePersistence, "tick", lambda *_: None)),
    ("missed-fault", "summary waits", sets(NotificationPolicy, "on_queued", lambda *_: None)),
    ("missed-fault", "shared server", changes_row("no-coordination-server", "shorter_hold", lambda _: None)),
    ("missed-reminder", "acknowledged neighbour", acknowledges_every_incident),
    ("false-recovery", "unreadable sensor", never_hidden("high-temperature")),
    ("false-recovery", "hanging disk", never_hidden("full-disk")),
    ("false-recovery", "hanging systemd", never_hidden("failed-service")),
    ("false-recovery", "unreadable memory", never_hidden("out-of-memory")),
    ("false-recovery", "silent checker", never_hidden("failing-check")),
    ("false-recovery", "crash while hidden", sets(detector.MachineDetector, "restore_fault", lambda *_: None)),
    ("false-recovery", "new agent", sets(UnitProbe, "_undecided", lambda *_: set())),
    ("missed-recovery", "acknowledged repeat", sets(occurrences, "MIN_QUIET_S", inf)),
    ("missed-recovery", "voltage dips", sets(FaultTracker, "_has_ended", lambda *_: False)),
]


def end_for(case: str, faults: Sequence[TimedFault]) -> int:
    """Return when to stop a case. To save time, only a case for missed recoveries outlasts its faults."""
    return 0 if any(each[:2] == ("missed-recovery", case) for each in MUTANTS) else max(each.end for each in faults)


def assert_passes(faults: Sequence[TimedFault], until: int = 0) -> None:
    if failures := judge(MachineFleet().play(faults, until)):
        pytest.fail(explain(faults, *failures), pytrace=False)


@pytest.mark.parametrize("seed", sixth(SEEDS))
def test_no_fault_is_missed_or_ends_early_in_a_random_schedule(seed: int) -> None:
    assert_passes(schedule.draw(seed))


def test_recovery_of_the_last_hot_node_waits_for_no_other() -> None:
    assert_passes(schedule.parse("hot:tokyo:30:4740 hot:oslo:4330:1140"))


@pytest.mark.parametrize("case", CASES)
def test_no_fault_is_missed_or_ends_early(case: str) -> None:
    faults = schedule.parse(CASES[case])
    assert_passes(faults, end_for(case, faults))


@pytest.mark.sampled
@pytest.mark.parametrize(("check", "case", "mutate"), MUTANTS, ids=[f"{check}: {case}" for check, case, _ in MUTANTS])
def test_mutant_is_caught(check: str, case: str, mutate: Patch, monkeypatch: pytest.MonkeyPatch) -> None:
    mutate(monkeypatch)
    faults = schedule.parse(CASES[case])
    assert check in {failure.check for failure in judge(MachineFleet().play(faults, end_for(case, faults)))}


def test_every_check_has_a_mutant() -> None:
    assert {check for check, _, _ in MUTANTS} == CHECKS.keys()


def test_schedules_have_every_code_that_needs_more_than_one_reading() -> None:
    """For the other codes, the unit tests in test_specs.py derive a hidden fault and its recovery from the sample."""
    # The simulated nodes claim no addresses, their fleet is small, and a fan's speed has no default threshold.
    left_out = {"refused-address", "left-out", "high-fan-speed"}
    # They have neither etcd nor certificates. engine/test_cluster_health.py tests how those faults last and end.
    left_out |= {"slow-etcd-disk", "expired-certificate", "expiring-certificate"}
    # engine/test_broken_tailscale.py and engine/test_kubernetes_services.py do the same for these.
    left_out |= {"broken-tailscale", "magicdns-failure", "unready-service"}
    # They have no containers. engine/test_containers.py tests how those faults last and end.
    left_out |= {"failed-workload", "unresponsive-runtime"}
    # Nobody upgrades them, as upgrade/test_batches.py does.
    left_out |= {"lost-upgrade", "failed-upgrade"}
    # The stories about a dying card and about Tailscale's keys show how these last and end.
    left_out |= {"stalling-disk", "expiring-tailscale-key", "due-tailscale-key"}
    # Their disks are never slow for hours, as those in engine/test_stalls.py are.
    left_out |= {"io-stall"}
    # None is frugal, as those in test_frugal.py are.
    left_out |= {"stopped-tailscale"}
    # Their checks use no HTTPS, as those in engine/test_checks.py do.
    left_out |= {"expiring-https-certificate"}
    # They have neither SMART nor apt. unit/agent/upkeep and kernel/test_upkeep_and_usage.py have these faults.
    left_out |= {spec.code for spec in specs.upkeep.SPECS}
    needed = {sample.code for sample in SAMPLES if not sample.readings} - left_out
    assert needed <= {kind.code for kind in schedule.KINDS.values()} <= specs.BY_CODE.keys()
