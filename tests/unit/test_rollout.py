"""Tests whether a rollout may begin and whether an upgraded batch is healthy, using API responses from the real
controller core.
"""

from __future__ import annotations

import importlib.util
import sys
from pathlib import Path
from types import ModuleType
from typing import Any

import msgspec
import pytest

import wording
from unit.brain_world import NODES
from unit.rollout_world import NEW, OLD, Fleet
from vagus_controller.models.records import PlanView

PLUGINS = Path(__file__).parents[2] / "ansible/plugins"


def plugin(name: str) -> ModuleType:
    spec = importlib.util.spec_from_file_location(name, PLUGINS / "module_utils" / f"{name}.py")
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    sys.modules[name] = module
    spec.loader.exec_module(module)
    return module


rollout = plugin("vagus_rollout")
drill = plugin("vagus_drill")


@pytest.fixture
def fleet() -> Fleet:
    return Fleet()


def troubles(fleet: Fleet, before: dict[str, Any], *nodes: str, controller: str = "") -> list[str]:
    found: list[str] = rollout.troubles(before, fleet.picture, dict.fromkeys(nodes, NEW), controller)
    return found


# --- Health of an upgraded batch -------------------------------------------------------------------------------------


def test_a_batch_that_came_back_on_the_new_version_is_healthy(fleet: Fleet) -> None:
    before = rollout.portrait(fleet.picture)
    fleet.upgrade("a", "b")
    assert troubles(fleet, before, "a", "b") == []


def test_agent_restart_causes_no_failover(fleet: Fleet) -> None:
    """A rollout needs no pause: the agent announces its stop, all its paths go silent together, and it returns."""
    before = fleet.picture
    fleet.stop("a")
    fleet.kill("overlay", "a--b", "a--c")
    fleet.kill("backup", "a--b", "a--c")
    fleet.run(30)
    fleet.mend()
    fleet.start(node="a")
    fleet.run(30)
    now = fleet.picture
    for was, pair in zip(before["fleet"]["pairs"], now["fleet"]["pairs"], strict=True):
        assert (pair["assigned"], pair["origin"], pair["status"]) == (was["assigned"], "default", "settled")
    assert not fleet.entries("failover")
    assert not fleet.entries("failback")
    assert troubles(fleet, rollout.portrait(before), "a") == []


def test_fleet_snapshot_passed_through_ansible_is_plain_json(fleet: Fleet) -> None:
    before = rollout.portrait(fleet.picture)
    assert msgspec.json.decode(msgspec.json.encode(before)) == before


def test_node_on_the_wrong_version_fails_the_health_check(fleet: Fleet) -> None:
    before = rollout.portrait(fleet.picture)
    fleet.upgrade("a", version="0.1.9")
    assert troubles(fleet, before, "a") == ["a runs 0.1.9, not 0.2.0"]


def test_restarted_node_is_unhealthy_until_its_first_new_report(fleet: Fleet) -> None:
    """The new agent has announced itself, but has not reported on its links yet."""
    before = rollout.portrait(fleet.picture)
    fleet.stop("a")
    fleet.start(node="a")
    assert troubles(fleet, before, "a") == ["a has not reported since its restart"]
    fleet.run(2)
    assert troubles(fleet, before, "a") == []


def test_node_that_stays_offline_fails_the_health_check(fleet: Fleet) -> None:
    before = rollout.portrait(fleet.picture)
    fleet.stop("a")
    fleet.run(5)
    (first, *_) = troubles(fleet, before, "a")
    assert first == f"a is offline: {wording.AGENT_STOPPED}"


def test_node_that_goes_silent_fails_the_health_check(fleet: Fleet) -> None:
    before = rollout.portrait(fleet.picture)
    fleet.upgrade("a")
    fleet.gone.add("a")
    fleet.run(20)
    (first, *_) = troubles(fleet, before, "a")
    assert first.startswith("a is ")
    assert "last report" in first


def test_unknown_node_fails_the_health_check(fleet: Fleet) -> None:
    assert troubles(fleet, rollout.portrait(fleet.picture), "z") == ["z is not known to the controller"]


def test_health_check_lists_dead_active_links_and_lost_standbys(fleet: Fleet) -> None:
    """The upgraded agent runs and reports, but its links are down."""
    before = rollout.portrait(fleet.picture)
    for path in ("overlay", "backup"):
        fleet.kill(path, "a--b", "a--c")
    fleet.upgrade("a")
    found = troubles(fleet, before, "a")
    assert len(found) == 4
    assert "overlay carries a--b, and is down: a sees overlay down" in "; ".join(found)
    assert f"a--c {wording.STANDBY_LOST}: backup is down: a sees backup down" in "; ".join(found)


def test_health_check_reports_lost_standby_outside_the_batch(fleet: Fleet) -> None:
    before = rollout.portrait(fleet.picture)
    fleet.upgrade("a")
    fleet.kill("backup", "b--c")
    fleet.run(2)
    (found,) = troubles(fleet, before, "a")
    assert found.startswith(f"b--c {wording.STANDBY_LOST}: backup is down")


def test_health_check_ignores_standby_that_was_already_down(fleet: Fleet) -> None:
    fleet.kill("backup", "a--b")
    fleet.run(3)
    before = rollout.portrait(fleet.picture)
    fleet.upgrade("a")
    assert troubles(fleet, before, "a") == []


def test_health_check_reports_failover_during_the_upgrade(fleet: Fleet) -> None:
    before = rollout.portrait(fleet.picture)
    fleet.upgrade("a")
    fleet.kill("overlay", "b--c")
    fleet.event("b", "c")
    fleet.event("c", "b")
    fleet.run(3)
    assert any(
        each.startswith("b--c was moved from overlay to backup: overlay is down")
        for each in troubles(fleet, before, "a")
    )


def test_health_check_reports_kernel_route_that_differs_from_assignment(fleet: Fleet) -> None:
    before = rollout.portrait(fleet.picture)
    fleet.upgrade("a")
    picture = fleet.picture
    pair = next(each for each in picture["fleet"]["pairs"] if each["name"] == "a--b")
    pair["observed"] = ["", "overlay"]
    assert rollout.troubles(before, picture, {"a": NEW}) == ["a sends a--b via none of its paths, not via overlay"]


def test_health_check_reports_offline_node_outside_the_batch(fleet: Fleet) -> None:
    before = rollout.portrait(fleet.picture)
    fleet.upgrade("a")
    fleet.stop("c")
    fleet.run(2)
    assert troubles(fleet, before, "a")[0] == f"c is offline: {wording.AGENT_STOPPED}"


def test_health_check_reports_a_pair_that_disappeared(fleet: Fleet) -> None:
    before, picture = rollout.portrait(fleet.picture), fleet.picture
    picture["fleet"]["pairs"] = [each for each in picture["fleet"]["pairs"] if each["name"] != "a--b"]
    assert rollout.troubles(before, picture, {}) == ["a--b is gone: its nodes no longer have each other as peers"]


def test_health_check_counts_only_incidents_opened_since_the_upgrade(fleet: Fleet) -> None:
    fleet.opens(7, "disk of c is full")
    before = rollout.portrait(fleet.picture)
    fleet.upgrade("a")
    assert troubles(fleet, before, "a") == []
    fleet.opens(8, f"{wording.LOAD_SPIKE} a")
    assert troubles(fleet, before, "a") == [f"incident 8 has opened: {wording.LOAD_SPIKE} a"]
    fleet.incidents[-1] = msgspec.structs.replace(fleet.incidents[-1], troubles=0)
    assert troubles(fleet, before, "a") == [], "nothing of it lasts"


def test_health_check_fails_when_controller_has_no_broker(fleet: Fleet) -> None:
    before = rollout.portrait(fleet.picture)
    fleet.upgrade("a")
    fleet.brain.on_session(False, "the broker is gone", fleet.now)
    fleet.now += 1
    fleet.brain.tick(fleet.now)
    assert troubles(fleet, before, "a")[0].startswith(f"{wording.SELF_DOUBT}: no broker session")


def test_health_check_compares_the_controller_version(fleet: Fleet) -> None:
    before = rollout.portrait(fleet.picture)
    assert troubles(fleet, before, controller=NEW) == ["the controller runs 0.1.0, not 0.2.0"]
    assert troubles(fleet, before, controller=OLD) == []


# --- Waiting for a batch to become healthy ---------------------------------------------------------------------------


def watch(fleet: Fleet, *nodes: str, before: dict[str, Any] | None = None) -> Any:
    before = before or rollout.portrait(fleet.picture)
    versions = dict.fromkeys(nodes, NEW)
    return rollout.Watch(before, versions, "", steady_s=10.0, timeout_s=60.0, began=fleet.now)


def follow(fleet: Fleet, watching: Any, seconds: float = 300.0) -> tuple[str, float]:
    """Poll until the watch stops waiting, and return its final state and the seconds that it took."""
    end = fleet.now + seconds
    while fleet.now < end:
        state = watching.see(fleet.picture, "", fleet.now)
        if state != "wait":
            return state, fleet.now - watching.began
        fleet.run(2)
    raise AssertionError("it never came to an end")


def test_batch_is_healthy_after_the_steady_period(fleet: Fleet) -> None:
    watching = watch(fleet, "a")
    fleet.upgrade("a")
    state, took = follow(fleet, watching)
    assert state == "healthy"
    assert 10 <= took < 20


def test_batch_fails_at_the_timeout_with_the_latest_reasons(fleet: Fleet) -> None:
    watching = watch(fleet, "a")
    fleet.stop("a")
    state, took = follow(fleet, watching)
    assert state == "failed"
    assert 60 <= took < 64
    assert f"a is offline: {wording.AGENT_STOPPED}" in watching.why()


def test_crash_looping_agent_never_passes_the_health_check(fleet: Fleet) -> None:
    """After each start the agent is healthy long enough for one check, but never for the whole steady period."""
    watching = watch(fleet, "a")
    fleet.stop("a")
    state = "wait"
    for _ in range(20):
        fleet.start(node="a")
        for _ in range(3):
            fleet.run(2)
            state = watching.see(fleet.picture, "", fleet.now)
            if state == "failed":
                break
        if state == "failed":
            break
        fleet.gone.add("a")
        fleet.run(1)
    assert state == "failed"
    assert any("a has started" in each for each in watching.why())


def test_failed_health_check_restarts_the_steady_period(fleet: Fleet) -> None:
    before = rollout.portrait(fleet.picture)
    fleet.upgrade("a")
    watching = watch(fleet, "a", before=before)
    assert watching.see(fleet.picture, "", 1000.0) == "wait"
    assert watching.see(None, "the controller cannot be reached", 1009.0) == "wait"
    assert watching.why() == ["the controller cannot be reached"]
    assert watching.see(fleet.picture, "", 1011.0) == "wait"
    assert watching.see(fleet.picture, "", 1020.0) == "wait"
    assert watching.see(fleet.picture, "", 1021.0) == "healthy"


def test_batch_fails_when_the_controller_stays_unreachable(fleet: Fleet) -> None:
    watching = watch(fleet, "a")
    began = watching.began
    assert watching.see(None, "the controller at X cannot be reached", began) == "wait"
    assert watching.see(None, "the controller at X cannot be reached", began + 60) == "failed"
    assert watching.why() == ["the controller at X cannot be reached"]


# --- Preconditions for a rollout -------------------------------------------------------------------------------------


def test_stable_fleet_may_be_upgraded(fleet: Fleet) -> None:
    assert rollout.doubt(fleet.picture) == ""
    assert rollout.hindrances(fleet.picture, list(NODES)) == []
    assert rollout.outdated(fleet.picture, list(NODES), NEW) == list(NODES)
    fleet.upgrade("b")
    assert rollout.outdated(fleet.picture, list(NODES), NEW) == ["a", "c"]


def test_open_incident_blocks_the_rollout(fleet: Fleet) -> None:
    fleet.opens(7, "overlay is dead everywhere")
    assert rollout.hindrances(fleet.picture, ["a"]) == ["incident 7 is open: overlay is dead everywhere"]


def test_failover_blocks_the_rollout_until_failback(fleet: Fleet) -> None:
    fleet.kill("overlay", "a--b")
    fleet.event("a", "b")
    fleet.event("b", "a")
    found = rollout.hindrances(fleet.picture, ["c"])
    assert any(each.startswith("a--b is moving: overlay is down") for each in found), found
    fleet.run(3)
    (found,) = rollout.hindrances(fleet.picture, ["c"])
    assert found.startswith("a--b is failed over to backup: overlay is down")
    fleet.mend()
    fleet.run(30)
    assert rollout.hindrances(fleet.picture, ["c"]) == []


def test_manual_switchover_does_not_block_the_rollout(fleet: Fleet) -> None:
    fleet.commands.switchover("a--b", "backup", fleet.now, who="ann", reason="work")
    fleet.run(5)
    assert fleet.pair("a--b").status == "held"
    assert rollout.hindrances(fleet.picture, ["a"]) == []
    before = rollout.portrait(fleet.picture)
    fleet.upgrade("a")
    assert troubles(fleet, before, "a") == []


def test_running_plan_blocks_the_rollout(fleet: Fleet) -> None:
    made: PlanView = fleet.plan("ann", path="backup", scope="fleet", reason="work")
    found = rollout.hindrances(fleet.picture, ["a"])
    assert found[0] == f"{wording.PLAN_UNDER_WAY}: {made.what} (ann)"


def test_running_drill_blocks_the_rollout(fleet: Fleet) -> None:
    fleet.brain.drills.ask([("a", "b")], "a--b", fleet.now, who="ann", reason="", automatic=False)
    assert "a drill is running: a--b (ann)" in rollout.hindrances(fleet.picture, ["c"])


def test_offline_or_unknown_node_blocks_the_rollout(fleet: Fleet) -> None:
    fleet.stop("a")
    fleet.run(1)
    assert rollout.hindrances(fleet.picture, ["a", "z"]) == [
        f"a is offline: {wording.AGENT_STOPPED}",
        "z is not known to the controller: install new nodes with site.yml",
    ]


def test_controller_without_broker_cannot_approve_a_rollout(fleet: Fleet) -> None:
    fleet.brain.on_session(False, "the broker is gone", fleet.now)
    fleet.now += 1
    fleet.brain.tick(fleet.now)
    assert rollout.doubt(fleet.picture).startswith(f"{wording.SELF_DOUBT}: no broker session")


@pytest.mark.parametrize(
    ("given", "reason", "mistake"),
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
def test_forcing_a_rollout_requires_a_written_reason(given: object, reason: str, mistake: str) -> None:
    found, wrong = rollout.reason_to_force(given)
    assert found == reason
    assert (mistake in wrong) if mistake else wrong == ""


def test_the_canary_goes_first_and_the_controllers_host_last() -> None:
    assert rollout.order(["vps", "a", "b", "c"], "", ["vps"]) == ["a", "b", "c", "vps"]
    assert rollout.order(["vps", "a", "b", "c"], "c", ["vps"]) == ["c", "a", "b", "vps"]
    assert rollout.order(["vps", "a"], "vps", ["vps"]) == ["vps", "a"]


# --- Drills ----------------------------------------------------------------------------------------------------------


def drilled(fleet: Fleet, *pairs: tuple[str, str]) -> dict[str, Any]:
    fleet.brain.drills.ask(pairs, "fleet", fleet.now, who="ann", reason="", automatic=False)
    for _ in range(200):
        fleet.run(0.5)
        found: dict[str, Any] = fleet.picture["drills"][0]
        if found["state"] != "under way":
            return found
    raise AssertionError("the drill has no end")


def test_drill_result_is_reported_for_each_pair(fleet: Fleet) -> None:
    done = drilled(fleet, ("a", "b"), ("b", "c"))
    assert drill.failure(done) == ""
    assert drill.told(done) == [
        "a--b: via backup and back; out not measured, back not measured",
        "b--c: via backup and back; out not measured, back not measured",
    ]


def test_drill_fails_when_one_end_cannot_verify_the_move(fleet: Fleet) -> None:
    fleet.manner["b"] = "failed"
    done = drilled(fleet, ("a", "b"))
    assert drill.failure(done) == "the drill was stopped with a--b: b: no packet came back; it is on overlay"
    assert drill.told(done)[0].startswith("a--b: aborted: ")


def test_drill_fails_if_all_pairs_were_skipped_or_it_stopped(fleet: Fleet) -> None:
    each = {"pair": "a--b", "path": "", "state": "skipped", "reason": "no standby", "gap_s": None, "gap_back_s": None}
    done = {"state": "done", "outcome": "", "pairs": [each]}
    assert drill.failure(done) == "nothing was drilled: a--b: skipped: no standby"
    assert drill.failure({**done, "state": "stopped", "outcome": "stopped: paused"}) == "the drill was stopped: paused"
    measured = {**each, "state": "ok", "path": "backup", "gap_s": 0.0, "gap_back_s": 0.04}
    assert drill.told({**done, "pairs": [measured]}) == ["a--b: via backup and back; out below 20 ms, back 40 ms"]
