"""Tests flap damping and maintenance windows in the controller's core, including across a restart."""

from __future__ import annotations

import pytest

from sim.engine.engine_harness import ControllerHarness
from vagus_controller.config import Window
from vagus_controller.core.engine import TICK_S
from vagus_controller.core.failover.guards import GuardName
from vagus_controller.views.explain import explain_pair

NAME = "a--b"
# A Sunday, 03:00 UTC.
SUNDAY_AT_3 = 1_795_316_400.0


def explain_checks(harness: ControllerHarness) -> dict[str, tuple[str, str]]:
    return {check.what: (check.result, check.text) for check in explain_pair(harness.engine, NAME, harness.now)}


def flap(harness: ControllerHarness, cycles: int, half_s: float = 20.0) -> None:
    for _ in range(cycles):
        harness.cut("overlay", NAME)
        harness.run(half_s)
        harness.restore_links()
        harness.run(half_s)


def recorded_moves(harness: ControllerHarness) -> list[str]:
    return [entry.action for entry in harness.outbox.ledger.values() if entry.action in ("failover", "failback")]


def test_flapping_pair_stays_on_backup_while_others_stay_on_primary() -> None:
    harness = ControllerHarness()
    flap(harness, 45)
    assert recorded_moves(harness) == ["failover", "failback", "failover"]
    assert {name: harness.pair(name).assigned for name in (NAME, "a--c", "b--c")} == {
        NAME: "backup",
        "a--c": "overlay",
        "b--c": "overlay",
    }
    assert harness.engine.failover.waiting(("a", "b")).guard == GuardName.FLAPS
    assert "its paths are flapping" in harness.entries("hold", NAME)[-1].reason
    assert harness.pair(NAME).status == "waiting"
    assert not harness.engine.failover.stuck()  # Flap damping only delays the failback, so the pair is not stuck.
    assert explain_checks(harness)[GuardName.FLAPS][0] == "block"


def test_flap_damping_survives_a_controller_restart() -> None:
    harness = ControllerHarness()
    flap(harness, 5)
    before = recorded_moves(harness)
    harness.start(harness.engine.dump_state(harness.now), session="s2")
    harness.run(60)
    assert recorded_moves(harness) == before
    assert explain_checks(harness)[GuardName.FLAPS][0] == "block"


def test_flap_damping_does_not_keep_a_pair_on_a_dead_path() -> None:
    harness = ControllerHarness()
    flap(harness, 5)
    harness.cut("backup", NAME)
    harness.run(2)
    assert harness.pair(NAME).assigned == "overlay"


def test_operator_can_fail_back_a_pair_despite_flap_damping() -> None:
    harness = ControllerHarness()
    flap(harness, 5)
    harness.commands.failback(NAME, harness.now, who="ann", reason="the router was replaced")
    harness.answer()
    harness.run(TICK_S)
    assert harness.pair(NAME).assigned == "overlay"


def test_maintenance_window_delays_automatic_failover_until_it_ends() -> None:
    harness = ControllerHarness(windows=(Window(at="sun 02:00-04:00", scope="node", target="a", reason="new disk"),))
    harness.cut("overlay", NAME, "b--c")
    harness.report()
    for wall, moved in ((SUNDAY_AT_3, {"b--c"}), (SUNDAY_AT_3 + 3600, {"b--c", NAME})):
        harness.engine.tick(harness.now, wall)
        harness.answer()
        assert {name for name in (NAME, "a--c", "b--c") if harness.pair(name).assigned == "backup"} == moved
    (hold,) = harness.entries("hold", NAME)
    assert "new disk" in hold.reason


def test_pair_can_be_explained_with_its_nodes_in_either_order() -> None:
    harness = ControllerHarness()
    assert explain_checks(harness)["assigned"] == ("info", "the overlay is assigned by default")
    assert explain_pair(harness.engine, "b--a", harness.now) == explain_pair(harness.engine, NAME, harness.now)
    for unknown in ("a--z", "a", "a--a", ""):
        with pytest.raises(KeyError):
            explain_pair(harness.engine, unknown, harness.now)
