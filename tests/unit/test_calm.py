"""Tests flap damping and maintenance windows in the controller's core, including across a restart."""

from __future__ import annotations

import pytest

from unit.brain_world import Floor
from vagus_controller.config import Window
from vagus_controller.core.engine import TICK_S
from vagus_controller.views.explain import explain_pair

NAME = "a--b"
# A Sunday, 03:00 UTC.
SUNDAY_AT_3 = 1_795_316_400.0


def checks(floor: Floor) -> dict[str, tuple[str, str]]:
    return {check.what: (check.result, check.text) for check in explain_pair(floor.brain, NAME, floor.now)}


def flap(floor: Floor, cycles: int, half_s: float = 20.0) -> None:
    for _ in range(cycles):
        floor.kill("overlay", NAME)
        floor.run(half_s)
        floor.mend()
        floor.run(half_s)


def moves(floor: Floor) -> list[str]:
    return [entry.action for entry in floor.outbox.ledger.values() if entry.action in ("failover", "failback")]


def test_flapping_pair_stays_on_backup_while_others_stay_on_primary() -> None:
    floor = Floor()
    flap(floor, 45)
    assert moves(floor) == ["failover", "failback", "failover"]
    assert {name: floor.pair(name).assigned for name in (NAME, "a--c", "b--c")} == {
        NAME: "backup",
        "a--c": "overlay",
        "b--c": "overlay",
    }
    assert "damped" in floor.entries("hold", NAME)[-1].reason
    assert floor.pair(NAME).status == "waiting"
    assert not floor.brain.failover.stuck()  # A damped pair waits but does not count as stuck.
    assert checks(floor)["flap damping"][0] == "block"


def test_flap_damping_survives_a_controller_restart() -> None:
    floor = Floor()
    flap(floor, 5)
    before = moves(floor)
    floor.start(floor.brain.saved(floor.now), session="s2")
    floor.run(60)
    assert moves(floor) == before
    assert checks(floor)["flap damping"][0] == "block"


def test_damped_pair_still_leaves_a_dead_path() -> None:
    floor = Floor()
    flap(floor, 5)
    floor.kill("backup", NAME)
    floor.run(2)
    assert floor.pair(NAME).assigned == "overlay"


def test_operator_can_fail_back_a_damped_pair() -> None:
    floor = Floor()
    flap(floor, 5)
    floor.commands.failback(NAME, floor.now, who="ann", reason="the router was replaced")
    floor.answer()
    floor.run(TICK_S)
    assert floor.pair(NAME).assigned == "overlay"


def test_maintenance_window_delays_automatic_failover_until_it_ends() -> None:
    floor = Floor(windows=(Window(at="sun 02:00-04:00", scope="node", target="a", reason="new disk"),))
    floor.kill("overlay", NAME, "b--c")
    floor.report()
    for wall, moved in ((SUNDAY_AT_3, {"b--c"}), (SUNDAY_AT_3 + 3600, {"b--c", NAME})):
        floor.brain.tick(floor.now, wall)
        floor.answer()
        assert {name for name in (NAME, "a--c", "b--c") if floor.pair(name).assigned == "backup"} == moved
    (hold,) = floor.entries("hold", NAME)
    assert "new disk" in hold.reason


def test_explain_accepts_either_node_order_and_rejects_unknown_pairs() -> None:
    floor = Floor()
    assert checks(floor)["assigned"] == ("info", "overlay (default)")
    assert explain_pair(floor.brain, "b--a", floor.now) == explain_pair(floor.brain, NAME, floor.now)
    for unknown in ("a--z", "a", "a--a", ""):
        with pytest.raises(KeyError):
            explain_pair(floor.brain, unknown, floor.now)
