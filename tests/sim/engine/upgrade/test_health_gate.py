"""Tests whether a rollout may begin, and whether a batch of upgraded nodes is healthy.

The API responses come from the real controller core.
"""

from __future__ import annotations

import importlib.util
import sys
from types import ModuleType
from typing import Any

import msgspec
import pytest

from sim.engine.engine_harness import NODES
from sim.engine.upgrade.rollout_harness import NEW, OLD, RolloutHarness
from support import wording
from support.sources import REPOSITORY
from vagus_controller.core.detect.liveness.detector import ARRIVAL_S
from vagus_controller.models.records import PlanView

PLUGINS = REPOSITORY / "ansible/plugins"


def load_plugin(name: str) -> ModuleType:
    spec = importlib.util.spec_from_file_location(name, PLUGINS / "module_utils" / f"{name}.py")
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    sys.modules[name] = module
    spec.loader.exec_module(module)
    return module


rollout = load_plugin("vagus_rollout")
drill = load_plugin("vagus_drill")


@pytest.fixture
def fleet() -> RolloutHarness:
    return RolloutHarness()


def troubles(fleet: RolloutHarness, before: dict[str, Any], *nodes: str, controller: str = "") -> list[str]:
    problems: list[str] = rollout.troubles(before, fleet.api_snapshot, dict.fromkeys(nodes, NEW), controller)
    return problems


# --- Health of an upgraded batch -------------------------------------------------------------------------------------


def test_a_batch_that_came_back_on_the_new_version_is_healthy(fleet: RolloutHarness) -> None:
    before = rollout.make_baseline(fleet.api_snapshot)
    fleet.upgrade("a", "b")
    assert troubles(fleet, before, "a", "b") == []


def test_agent_restart_causes_no_failover(fleet: RolloutHarness) -> None:
    """Shows that failover need not be paused during an upgrade.

    The agent announces that it is stopping, and all its paths go silent together, so the controller has no reason to
    move traffic.
    """
    before = fleet.api_snapshot
    fleet.stop("a")
    fleet.cut("overlay", "a--b", "a--c")
    fleet.cut("backup", "a--b", "a--c")
    fleet.run(30)
    fleet.restore_links()
    fleet.start(node="a")
    fleet.run(30)
    after = fleet.api_snapshot
    for old_pair, pair in zip(before["fleet"]["pairs"], after["fleet"]["pairs"], strict=True):
        assert (pair["assigned"], pair["origin"], pair["status"]) == (old_pair["assigned"], "default", "settled")
    assert not fleet.entries("failover")
    assert not fleet.entries("failback")
    assert troubles(fleet, rollout.make_baseline(before), "a") == []


def test_fleet_state_recorded_before_an_upgrade_is_plain_json(fleet: RolloutHarness) -> None:
    before = rollout.make_baseline(fleet.api_snapshot)
    assert msgspec.json.decode(msgspec.json.encode(before)) == before


def test_node_on_the_wrong_version_fails_the_health_check(fleet: RolloutHarness) -> None:
    before = rollout.make_baseline(fleet.api_snapshot)
    fleet.upgrade("a", version="0.1.9")
    assert troubles(fleet, before, "a") == ["a runs 0.1.9, not 0.2.0"]


def test_restarted_node_is_unhealthy_until_its_first_new_report(fleet: RolloutHarness) -> None:
    """The new agent has announced itself, but has not reported on its links yet."""
    before = rollout.make_baseline(fleet.api_snapshot)
    fleet.stop("a")
    fleet.start(node="a")
    assert troubles(fleet, before, "a") == ["a has not reported since its restart"]
    fleet.run(2)
    assert troubles(fleet, before, "a") == []


def test_node_that_stays_offline_fails_the_health_check(fleet: RolloutHarness) -> None:
    before = rollout.make_baseline(fleet.api_snapshot)
    fleet.stop("a")
    fleet.run(5)
    (first, *_) = troubles(fleet, before, "a")
    assert first == f"a is offline: {wording.AGENT_STOPPED}"


def test_node_that_goes_silent_fails_the_health_check(fleet: RolloutHarness) -> None:
    before = rollout.make_baseline(fleet.api_snapshot)
    fleet.upgrade("a")
    fleet.stopped.add("a")
    fleet.run(20)
    (first, *_) = troubles(fleet, before, "a")
    assert first.startswith("a is ")
    assert "last report" in first


def test_unknown_node_fails_the_health_check(fleet: RolloutHarness) -> None:
    assert troubles(fleet, rollout.make_baseline(fleet.api_snapshot), "z") == ["z is not known to the controller"]


def test_health_check_reports_dead_links_on_both_active_and_standby_paths(fleet: RolloutHarness) -> None:
    """The upgraded agent runs and reports, but its links are down."""
    before = rollout.make_baseline(fleet.api_snapshot)
    for path in ("overlay", "backup"):
        fleet.cut(path, "a--b", "a--c")
    fleet.upgrade("a")
    assert len(troubles(fleet, before, "a")) == 4
    fleet.run(ARRIVAL_S)
    problems = troubles(fleet, before, "a")
    assert len(problems) == 4
    assert f"overlay carries a--b, and is down: {wording.NO_REPLIES}" in "; ".join(problems)
    assert f"a--c {wording.STANDBY_LOST}: backup is down: {wording.NO_REPLIES}" in "; ".join(problems)


def test_health_check_reports_a_failed_backup_between_nodes_that_were_not_upgraded(fleet: RolloutHarness) -> None:
    before = rollout.make_baseline(fleet.api_snapshot)
    fleet.upgrade("a")
    fleet.cut("backup", "b--c")
    fleet.run(2)
    (problem,) = troubles(fleet, before, "a")
    assert problem.startswith(f"b--c {wording.STANDBY_LOST}: backup is down")


def test_health_check_ignores_a_standby_path_that_was_already_down(fleet: RolloutHarness) -> None:
    fleet.cut("backup", "a--b")
    fleet.run(3)
    before = rollout.make_baseline(fleet.api_snapshot)
    fleet.upgrade("a")
    assert troubles(fleet, before, "a") == []


def test_health_check_reports_failover_during_the_upgrade(fleet: RolloutHarness) -> None:
    before = rollout.make_baseline(fleet.api_snapshot)
    fleet.upgrade("a")
    fleet.cut("overlay", "b--c")
    fleet.event("b", "c")
    fleet.event("c", "b")
    fleet.run(3)
    assert any(
        problem.startswith(f"b--c was moved from overlay to backup: the overlay {wording.WENT_DOWN}")
        for problem in troubles(fleet, before, "a")
    )


def test_health_check_reports_a_node_that_does_not_route_over_its_assigned_path(fleet: RolloutHarness) -> None:
    before = rollout.make_baseline(fleet.api_snapshot)
    fleet.upgrade("a")
    snapshot = fleet.api_snapshot
    pair = next(entry for entry in snapshot["fleet"]["pairs"] if entry["name"] == "a--b")
    pair["observed"] = ["", "overlay"]
    assert rollout.troubles(before, snapshot, {"a": NEW}) == ["a sends a--b via none of its paths, not via overlay"]


def test_health_check_reports_an_offline_node_that_was_not_upgraded(fleet: RolloutHarness) -> None:
    before = rollout.make_baseline(fleet.api_snapshot)
    fleet.upgrade("a")
    fleet.stop("c")
    fleet.run(2)
    assert troubles(fleet, before, "a")[0] == f"c is offline: {wording.AGENT_STOPPED}"


def test_health_check_reports_a_pair_that_disappeared(fleet: RolloutHarness) -> None:
    before, snapshot = rollout.make_baseline(fleet.api_snapshot), fleet.api_snapshot
    snapshot["fleet"]["pairs"] = [pair for pair in snapshot["fleet"]["pairs"] if pair["name"] != "a--b"]
    assert rollout.troubles(before, snapshot, {}) == ["a--b is gone: its nodes no longer have each other as peers"]


def test_health_check_counts_only_incidents_opened_since_the_upgrade(fleet: RolloutHarness) -> None:
    fleet.open_incident(7, "disk of c is full")
    before = rollout.make_baseline(fleet.api_snapshot)
    fleet.upgrade("a")
    assert troubles(fleet, before, "a") == []
    fleet.open_incident(8, f"{wording.LOAD_SPIKE} a")
    assert troubles(fleet, before, "a") == [f"incident 8 has opened: {wording.LOAD_SPIKE} a"]
    fleet.incidents[-1] = msgspec.structs.replace(fleet.incidents[-1], troubles=0)
    assert troubles(fleet, before, "a") == [], "an incident without current problems must not block"


def test_health_check_counts_a_recurring_fault_that_returns_with_the_upgrade(fleet: RolloutHarness) -> None:
    fleet.open_incident(7, "a is slow")
    fleet.incidents[-1] = msgspec.structs.replace(fleet.incidents[-1], recurring=True, troubles=0)
    before = rollout.make_baseline(fleet.api_snapshot)
    fleet.upgrade("a")
    fleet.incidents[-1] = msgspec.structs.replace(fleet.incidents[-1], troubles=1)
    assert troubles(fleet, before, "a") == ["incident 7 has opened: a is slow"]


def test_health_check_fails_when_controller_has_no_broker(fleet: RolloutHarness) -> None:
    before = rollout.make_baseline(fleet.api_snapshot)
    fleet.upgrade("a")
    fleet.engine.on_session(False, "the broker is gone", fleet.now)
    fleet.now += 1
    fleet.engine.tick(fleet.now)
    assert troubles(fleet, before, "a")[0].startswith(f"{wording.SELF_DOUBT}: not connected to the broker")


def test_health_check_compares_the_controller_version(fleet: RolloutHarness) -> None:
    before = rollout.make_baseline(fleet.api_snapshot)
    assert troubles(fleet, before, controller=NEW) == ["the controller runs 0.1.0, not 0.2.0"]
    assert troubles(fleet, before, controller=OLD) == []


# --- Waiting for a batch to become healthy ---------------------------------------------------------------------------


def start_gate(fleet: RolloutHarness, *nodes: str, before: dict[str, Any] | None = None) -> Any:
    before = before or rollout.make_baseline(fleet.api_snapshot)
    versions = dict.fromkeys(nodes, NEW)
    return rollout.HealthWatch(before, versions, "", steady_s=10.0, timeout_s=60.0, started_at=fleet.now)


def poll_gate(fleet: RolloutHarness, gate: Any, seconds: float = 300.0) -> tuple[str, float]:
    """Poll the health check `gate` until it has a result. Return that result and the seconds that it took."""
    end = fleet.now + seconds
    while fleet.now < end:
        state = gate.evaluate(fleet.api_snapshot, "", fleet.now)
        if state != "wait":
            return state, fleet.now - gate.started_at
        fleet.run(2)
    raise AssertionError("the health gate never reached a result")


def test_batch_passes_once_it_has_stayed_healthy_for_long_enough(fleet: RolloutHarness) -> None:
    gate = start_gate(fleet, "a")
    fleet.upgrade("a")
    state, elapsed_s = poll_gate(fleet, gate)
    assert state == "healthy"
    assert 10 <= elapsed_s < 20


def test_batch_that_times_out_fails_with_its_most_recent_problems(fleet: RolloutHarness) -> None:
    gate = start_gate(fleet, "a")
    fleet.stop("a")
    state, elapsed_s = poll_gate(fleet, gate)
    assert state == "failed"
    assert 60 <= elapsed_s < 64
    assert f"a is offline: {wording.AGENT_STOPPED}" in gate.failure_reasons()


def test_crash_looping_agent_never_passes_the_health_check(fleet: RolloutHarness) -> None:
    """After each start the agent is healthy for one check, but it never stays healthy for the required time."""
    gate = start_gate(fleet, "a")
    fleet.stop("a")
    state = "wait"
    for _ in range(20):
        fleet.start(node="a")
        for _ in range(3):
            fleet.run(2)
            state = gate.evaluate(fleet.api_snapshot, "", fleet.now)
            if state == "failed":
                break
        if state == "failed":
            break
        fleet.stopped.add("a")
        fleet.run(1)
    assert state == "failed"
    assert any("a has started" in problem for problem in gate.failure_reasons())


def test_one_failed_health_check_resets_the_time_that_a_batch_has_been_healthy(fleet: RolloutHarness) -> None:
    before = rollout.make_baseline(fleet.api_snapshot)
    fleet.upgrade("a")
    gate = start_gate(fleet, "a", before=before)
    assert gate.evaluate(fleet.api_snapshot, "", 1000.0) == "wait"
    assert gate.evaluate(None, "the controller cannot be reached", 1009.0) == "wait"
    assert gate.failure_reasons() == ["the controller cannot be reached"]
    assert gate.evaluate(fleet.api_snapshot, "", 1011.0) == "wait"
    assert gate.evaluate(fleet.api_snapshot, "", 1020.0) == "wait"
    assert gate.evaluate(fleet.api_snapshot, "", 1021.0) == "healthy"


def test_batch_fails_when_the_controller_stays_unreachable(fleet: RolloutHarness) -> None:
    gate = start_gate(fleet, "a")
    started_at = gate.started_at
    assert gate.evaluate(None, "the controller at X cannot be reached", started_at) == "wait"
    assert gate.evaluate(None, "the controller at X cannot be reached", started_at + 60) == "failed"
    assert gate.failure_reasons() == ["the controller at X cannot be reached"]


# --- Preconditions for a rollout -------------------------------------------------------------------------------------


def test_stable_fleet_may_be_upgraded(fleet: RolloutHarness) -> None:
    assert rollout.observer_problem(fleet.api_snapshot) == ""
    assert rollout.blockers(fleet.api_snapshot, list(NODES)) == []
    assert rollout.outdated(fleet.api_snapshot, list(NODES), NEW) == list(NODES)
    fleet.upgrade("b")
    assert rollout.outdated(fleet.api_snapshot, list(NODES), NEW) == ["a", "c"]


def test_open_incident_blocks_the_rollout(fleet: RolloutHarness) -> None:
    fleet.open_incident(7, "overlay is dead everywhere")
    assert rollout.blockers(fleet.api_snapshot, ["a"]) == ["incident 7 is open: overlay is dead everywhere"]


def test_failover_blocks_the_rollout_until_failback(fleet: RolloutHarness) -> None:
    fleet.cut("overlay", "a--b")
    fleet.event("a", "b")
    fleet.event("b", "a")
    problems = rollout.blockers(fleet.api_snapshot, ["c"])
    assert any(problem.startswith(f"a--b is moving: the overlay {wording.WENT_DOWN}") for problem in problems), problems
    fleet.run(3)
    (problems,) = rollout.blockers(fleet.api_snapshot, ["c"])
    assert problems.startswith(f"a--b is failed over to backup: the overlay {wording.WENT_DOWN}")
    fleet.restore_links()
    fleet.run(30)
    assert rollout.blockers(fleet.api_snapshot, ["c"]) == []


def test_move_by_an_operator_does_not_block_the_rollout(fleet: RolloutHarness) -> None:
    fleet.commands.switchover("a--b", "backup", fleet.now, who="ann", reason="work")
    fleet.run(5)
    assert fleet.pair("a--b").status == "held"
    assert rollout.blockers(fleet.api_snapshot, ["a"]) == []
    before = rollout.make_baseline(fleet.api_snapshot)
    fleet.upgrade("a")
    assert troubles(fleet, before, "a") == []


def test_ongoing_move_of_pairs_blocks_the_rollout(fleet: RolloutHarness) -> None:
    plan: PlanView = fleet.plan("ann", path="backup", scope="fleet", reason="work")
    problems = rollout.blockers(fleet.api_snapshot, ["a"])
    assert problems[0] == f"{wording.PLAN_UNDER_WAY}: {plan.what} (ann)"


def test_running_drill_blocks_the_rollout(fleet: RolloutHarness) -> None:
    fleet.engine.drills.start([("a", "b")], "a--b", fleet.now, who="ann", reason="", automatic=False)
    assert "a drill is running: a--b (ann)" in rollout.blockers(fleet.api_snapshot, ["c"])


def test_offline_or_unknown_node_blocks_the_rollout(fleet: RolloutHarness) -> None:
    fleet.stop("a")
    fleet.run(1)
    assert rollout.blockers(fleet.api_snapshot, ["a", "z"]) == [
        f"a is offline: {wording.AGENT_STOPPED}",
        "z is not known to the controller: install new nodes with site.yml",
    ]


def test_controller_without_broker_cannot_approve_a_rollout(fleet: RolloutHarness) -> None:
    fleet.engine.on_session(False, "the broker is gone", fleet.now)
    fleet.now += 1
    fleet.engine.tick(fleet.now)
    assert rollout.observer_problem(fleet.api_snapshot).startswith(f"{wording.SELF_DOUBT}: not connected to the broker")


@pytest.mark.parametrize(
    ("value", "reason", "expected_error"),
    [
        ("", "", ""),
        (None, "", ""),
        (False, "", ""),
        ("false", "", ""),
        ("the router is known to be dead", "the router is known to be dead", ""),
        (True, "", wording.FORCE_NEEDS_REASON),
        ("True", "", wording.FORCE_NEEDS_REASON),
        ("yes", "", wording.FORCE_NEEDS_REASON),
    ],
)
def test_forcing_a_rollout_requires_a_written_reason(value: object, reason: str, expected_error: str) -> None:
    parsed, error = rollout.parse_force_reason(value)
    assert parsed == reason
    assert (expected_error in error) if expected_error else error == ""


def test_rollout_starts_with_a_single_node_and_ends_with_the_controllers_host() -> None:
    assert rollout.upgrade_order(["vps", "a", "b", "c"], "", ["vps"]) == ["a", "b", "c", "vps"]
    assert rollout.upgrade_order(["vps", "a", "b", "c"], "c", ["vps"]) == ["c", "a", "b", "vps"]
    assert rollout.upgrade_order(["vps", "a"], "vps", ["vps"]) == ["vps", "a"]


# --- Drills ----------------------------------------------------------------------------------------------------------


def run_drill(fleet: RolloutHarness, *pairs: tuple[str, str]) -> dict[str, Any]:
    fleet.engine.drills.start(pairs, "fleet", fleet.now, who="ann", reason="", automatic=False)
    for _ in range(200):
        fleet.run(0.5)
        result: dict[str, Any] = fleet.api_snapshot["drills"][0]
        if result["state"] != "under way":
            return result
    raise AssertionError("the drill never finished")


def test_drill_result_is_reported_for_each_pair(fleet: RolloutHarness) -> None:
    result = run_drill(fleet, ("a", "b"), ("b", "c"))
    assert drill.failure_reason(result) == ""
    assert drill.result_lines(result) == [
        "a--b: via backup and back; out not measured, back not measured",
        "b--c: via backup and back; out not measured, back not measured",
    ]


def test_drill_fails_when_one_end_cannot_verify_the_move(fleet: RolloutHarness) -> None:
    fleet.trial_response["b"] = "failed"
    result = run_drill(fleet, ("a", "b"))
    assert drill.failure_reason(result) == (
        "the drill was stopped with a ↔ b: b could not verify the backup: no packet came back. "
        "Traffic is on the overlay"
    )
    assert drill.result_lines(result)[0].startswith("a--b: aborted: ")


def test_drill_counts_as_failed_if_it_was_stopped_or_skipped_every_pair(fleet: RolloutHarness) -> None:
    skipped = {
        "pair": "a--b",
        "path": "",
        "state": "skipped",
        "reason": "no standby",
        "gap_s": None,
        "gap_back_s": None,
    }
    result = {"state": "done", "outcome": "", "pairs": [skipped]}
    assert drill.failure_reason(result) == "nothing was drilled: a--b: skipped: no standby"
    assert (
        drill.failure_reason({**result, "state": "stopped", "outcome": "stopped: paused"})
        == "the drill was stopped: paused"
    )
    measured = {**skipped, "state": "ok", "path": "backup", "gap_s": 0.0, "gap_back_s": 0.04}
    assert drill.result_lines({**result, "pairs": [measured]}) == [
        "a--b: via backup and back; out below 20 ms, back 40 ms"
    ]
