"""Plays days of faults that come and go, and proves each check of `vagus_lab.offline.days.checks` with mutants."""

from __future__ import annotations

import random

import pytest

from support import wording
from support.seed_share import sixth
from vagus_controller.core.detect.liveness import evidence as liveness
from vagus_controller.core.incidents.occurrences import Occurrences, OccurrenceSeries
from vagus_controller.core.notifications import reminders, repeats
from vagus_controller.core.notifications.budget import Budget
from vagus_faults.rules import NodeRules
from vagus_lab.offline.days import scenarios
from vagus_lab.offline.days.checks import CHECKS, judge
from vagus_lab.offline.days.fleet import play
from vagus_lab.offline.days.inbox import Message
from vagus_lab.offline.days.schedule import HOUR, MINUTE, Scenario, parse

SEEDS = range(1, 7)
NODE = "s01-a"


def every(gap_s: int, times: int, kind: str, seconds: int) -> str:
    return " ".join(f"{kind}:{NODE}:{number * gap_s}:{seconds}" for number in range(times))


def irregular(times: int, kind: str, shortest_s: int, longest_s: int) -> str:
    """Return occurrences that are 10 to 30 minutes apart."""
    draw, start, events = random.Random(1).randint, 0, []
    for _ in range(times):
        events.append(f"{kind}:{NODE}:{start}:{draw(shortest_s, longest_s)}")
        start += draw(10 * MINUTE, 30 * MINUTE)
    return " ".join(events)


def scenario_of(events: str, shops: int, aftermath_s: int = 15 * MINUTE) -> Scenario:
    empty = Scenario(scenarios.shops(shops), (), 0)
    parsed = parse(events, empty.nodes)
    etcd = empty.sites["shop-01"] if any(each.kind == "quorum-loss" for each in parsed) else ()
    return empty._replace(events=parsed, etcd=etcd, seconds=max(each.end for each in parsed) + aftermath_s)


def judged(scenario: Scenario, replay: str = "") -> list[Message]:
    messages = play(scenario)
    if failures := judge(scenario, messages):
        causes = {each.cause for each in failures}
        related = (each for each in messages if each.causes & causes)
        pytest.fail("\n".join(map(str, (replay, *failures, *related))), pytrace=False)
    return messages


@pytest.mark.parametrize("seed", sixth(SEEDS))
def test_owner_is_not_flooded_and_misses_nothing_in_three_random_days(seed: int) -> None:
    judged(scenarios.mixed(seed), f".venv/bin/python -m vagus_lab.offline.days mixed --seed {seed}")


def test_acknowledged_voltage_dips_are_counted_and_end_once() -> None:
    scenario = scenario_of(irregular(19, "voltage-dip", 20, 20) + " acknowledge::60:0", 8, aftermath_s=3 * HOUR)
    *earlier, last = judged(scenario)
    assert len(earlier) <= 5
    assert last.what == "over"
    assert "19 times" in str(last)
    assert last.at > max(each.end for each in scenario.events) + HOUR


def test_weak_wifi_in_a_large_fleet_sends_one_warning() -> None:
    messages = judged(scenario_of(irregular(20, "drop-out", 10, 180), 8))
    [warning] = [each for each in messages if each.what != "lasts"]
    assert warning.severity == "warning"
    assert len(messages) <= 2


@pytest.mark.sampled
@pytest.mark.parametrize("away_s", [15, 45, 70])
def test_owner_learns_that_a_watchdog_keeps_rebooting_a_node(away_s: int) -> None:
    last = judged(scenario_of(every(40 * MINUTE, 6, "watchdog", away_s), 8))[-1]
    assert last.is_alert
    assert f"{NODE} keeps rebooting" in last.title


def test_quick_reboots_are_counted_once_and_blamed_on_the_known_under_voltage() -> None:
    reboots = " ".join(f"watchdog:{NODE}:{number * HOUR}:6" for number in (1, 2, 3))
    last = play(scenario_of(f"voltage-dip:{NODE}:0:20 {reboots}", 1, aftermath_s=HOUR))[-1]
    assert 2 * HOUR < last.at < 3 * HOUR
    assert "has also had under-voltage" in str(last)


def test_recovery_that_was_held_back_arrives_once_it_has_lasted() -> None:
    scenario = scenario_of(CASES["lost quorums"], 1, aftermath_s=2 * HOUR)
    *_, alert, recovery = judged(scenario)
    assert (alert.severity, "the next change is reported once it has lasted" in alert.text) == ("critical", True)
    assert HOUR <= recovery.at - scenario.events[-1].end <= HOUR + 10 * MINUTE
    assert recovery.what == "over" or wording.RECOVERED in recovery.title


def test_recovery_does_not_list_a_shop_that_is_closed() -> None:
    scenario = scenario_of(f"closed:s02-a,s02-b,s02-c:0:1800 voltage-dip:{NODE}:600:20", 3, aftermath_s=0)
    _, recovery = play(scenario._replace(windows={"shop-02": "* 19:30-08:30"}))
    assert "Still open" not in str(recovery)


def test_kiosk_that_is_dead_when_the_controller_starts_gets_minutes_to_return() -> None:
    events = f"power-cut:{NODE}:0:240 power-cut:s05-a:0:900 controller-stop::30:10"
    [alert] = [each for each in play(scenario_of(events, 7, aftermath_s=0)) if each.is_alert]
    assert "s05-a is unreachable" in alert.title
    assert alert.at > 5 * MINUTE


def test_recovery_of_one_fault_does_not_end_the_other_faults_of_the_machine() -> None:
    repeats = every(20 * MINUTE, 6, "player-fails", 400)
    messages = judged(scenario_of(f"disk-low:{NODE}:0:9000 {repeats} read-only:{NODE}:4500:900", 1, aftermath_s=0))
    [recovery] = [each for each in messages if "writable again" in each.title]
    assert not recovery.causes


CASES = {
    "dips": every(HOUR, 6, "voltage-dip", 20),
    "dips and crashes": every(HOUR, 6, "voltage-dip", 20)
    + "".join(f" controller-crash::{at}:10" for at in (5400, 12600)),
    "drop-outs": every(HOUR, 6, "drop-out", 40),
    "failing job": every(20 * MINUTE, 4, "sync-fails", 300),
    "long outage": every(HOUR, 4, "drop-out", 150) + f" acknowledge::12000:0 power-cut:{NODE}:14400:1800",
    "ignored disk": f"disk-low:{NODE}:0:2400 ignore:{NODE}:600:0 disk-full:{NODE}:1200:600 sync-fails:{NODE}:1900:600",
    "lasting warning": f"disk-low:{NODE}:0:{34 * HOUR}",
    "lost quorums": " ".join(f"quorum-loss:s01-a,s01-b:{number * 20 * MINUTE}:120" for number in range(10)),
    "dying card": irregular(8, "card-stall", 2 * MINUTE, 6 * MINUTE),
    "clean reboots": every(HOUR, 3, "reboot", 90),
}


def ignores_the_whole_subject(rules: NodeRules, name: str, subject: str, variants: object) -> bool:
    return name.partition(":")[2] == subject


# Each entry is the check that must fail, the case in which it must fail, and the attribute with its replacement.
MUTANTS: list[tuple[str, str, object, str, object]] = [
    ("flood", "failing job", OccurrenceSeries, "adds_up", False),
    ("flood", "dips", OccurrenceSeries, "quiet_s", 15 * MINUTE),
    ("flood", "dips", repeats, "kind_between", lambda *_: "update"),
    ("flood", "dips and crashes", Occurrences, "restore", lambda *_: None),
    ("daily-bound", "lost quorums", Budget, "holds", lambda *_: False),
    ("missed-recurrence", "drop-outs", OccurrenceSeries, "adds_up", False),
    ("missed-worsening", "long outage", repeats, "lasts_longer", lambda *_: False),
    ("missed-worsening", "ignored disk", NodeRules, "_covers", ignores_the_whole_subject),
    ("missed-fault", "ignored disk", NodeRules, "_covers", lambda *_: True),
    ("nagging", "lasting warning", reminders, "repeat_s", lambda *_: 4 * HOUR),
    ("false-alarm", "clean reboots", liveness, "OFFLINE_S", 0.0),
]


@pytest.mark.parametrize("case", CASES)
def test_case_passes_without_a_mutant(case: str) -> None:
    judged(scenario_of(CASES[case], 1))


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("check", "case", "target", "name", "value"), MUTANTS, ids=[f"{each[0]}: {each[3]}" for each in MUTANTS]
)
def test_mutant_is_caught(
    check: str, case: str, target: object, name: str, value: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(target, name, value)
    scenario = scenario_of(CASES[case], 1)
    assert check in {failure.check for failure in judge(scenario, play(scenario))}


def test_every_check_has_a_mutant() -> None:
    assert {check for check, *_ in MUTANTS} == CHECKS.keys()
