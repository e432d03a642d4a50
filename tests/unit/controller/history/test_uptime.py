"""Tests how the uptime of nodes and checks is measured, added up and saved."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from browser.reference_fleet import THREE, SimulatedFleet
from vagus_controller.history.availability import Availability
from vagus_controller.history.saved_uptime import SavedUptime
from vagus_controller.history.uptime import DAY_S, HALF_HOUR_S, Uptime
from vagus_lab.offline.store import SimStore

MIDNIGHT = 21_000 * DAY_S


def test_unseen_time_is_neither_up_nor_down() -> None:
    uptime = Uptime()
    uptime.record("nas", MIDNIGHT, MIDNIGHT + 60, is_up=True)
    uptime.record("nas", MIDNIGHT + 900, MIDNIGHT + 920, is_up=False)
    slots = uptime.slots("nas", HALF_HOUR_S, 2, MIDNIGHT + 1000)
    assert [(slot.up_s, slot.down_s, slot.severity) for slot in slots] == [(0, 0, "unknown"), (60, 20, "warning")]
    assert uptime.summary(["nas"], HALF_HOUR_S, 2, MIDNIGHT + 1000) == (0.75, 80, 0)
    assert uptime.summary(["nas"], HALF_HOUR_S, 2, MIDNIGHT - 1) is None


def test_history_is_bounded_and_survives_a_restart() -> None:
    uptime, restored = Uptime(), Uptime()
    for day in range(200):
        for name in ("nas",) if day > 5 else ("nas", "old"):
            uptime.record(name, MIDNIGHT + day * DAY_S, MIDNIGHT + day * DAY_S + 10, is_up=True)
    saved = uptime.dump()
    assert {key: [len(slots) for slots in steps.values()] for key, steps in saved.items()} == {"nas": [49, 91]}
    restored.restore(saved, {})
    assert [slot.up_s for slot in restored.slots("nas", DAY_S, 90, MIDNIGHT + 199 * DAY_S)] == [10] * 90


def seconds_of(fleet: SimulatedFleet, node: str, availability: Availability | None = None) -> tuple[float, float]:
    slots = (availability or fleet.availability).nodes.slots(node, DAY_S, 2, fleet.at)
    return sum(slot.up_s for slot in slots), sum(slot.down_s for slot in slots)


def nodes_down_s(fleet: SimulatedFleet, availability: Availability | None = None) -> float:
    return (availability or fleet.availability).view("24h", fleet.at).total.nodes_down_s


def boot(fleet: SimulatedFleet, node: str) -> None:
    fleet.agents[node].boot_id = "second boot"
    fleet.agents[node].start()


def shut_down(fleet: SimulatedFleet, node: str) -> None:
    fleet.agents[node].stop()
    fleet.run(0.5)
    fleet.power_off(node)


@pytest.mark.slow
@pytest.mark.parametrize("switch_off", [SimulatedFleet.power_off, shut_down])
@pytest.mark.parametrize("length_s", [40, 163])
def test_outage_counts_from_the_last_sign_of_life(switch_off, length_s: float) -> None:
    fleet = SimulatedFleet(THREE)
    switch_off(fleet, "austin-1")
    fleet.run(length_s)
    boot(fleet, "austin-1")
    fleet.run(20)
    assert nodes_down_s(fleet) == pytest.approx(length_s, abs=5)
    assert seconds_of(fleet, "austin-1")[1] == pytest.approx(nodes_down_s(fleet), abs=0.2)
    assert seconds_of(fleet, "berlin-1") == (pytest.approx(length_s + 35, abs=10), 0)


@pytest.mark.slow
def test_overlapping_outages_count_once_for_the_fleet() -> None:
    fleet = SimulatedFleet({**THREE, "lima": ("lima-1",), "oslo": ("oslo-1",)})
    shut_down(fleet, "lima-1")
    fleet.run(20)
    fleet.power_off("oslo-1")
    fleet.run(30)
    fleet.agents["oslo-1"].start()
    fleet.run(30)
    boot(fleet, "lima-1")
    fleet.run(10)
    assert seconds_of(fleet, "oslo-1")[1] == pytest.approx(30, abs=5)
    assert nodes_down_s(fleet) == pytest.approx(80, abs=5)


def test_outage_of_a_node_does_not_count_for_pairs_that_return_later_than_the_node() -> None:
    fleet = SimulatedFleet(THREE)
    fleet.agents["austin-1"].freeze()
    fleet.set_path("overlay", ["austin-1"], cut=True)
    fleet.run(60)
    fleet.agents["austin-1"].thaw()
    fleet.run(15)
    total = fleet.availability.view("24h", fleet.at).total
    assert 10 < total.overlay_down_s <= 15
    assert total.traffic_down_s < 5


@pytest.mark.slow
def test_stopped_agent_is_neither_up_nor_down() -> None:
    fleet = SimulatedFleet(THREE)
    fleet.agents["austin-1"].stop()
    # The machine still answers pings.
    fleet.network.routes["austin-1"] = lambda _peer: "overlay"
    fleet.run(150)
    fleet.agents["austin-1"].start()
    fleet.run(10)
    assert seconds_of(fleet, "austin-1") == (pytest.approx(25, abs=10), 0)


@pytest.mark.slow
def test_time_without_the_broker_is_unseen_even_if_a_node_fails_meanwhile() -> None:
    fleet = SimulatedFleet(THREE)
    fleet.broker_stops()
    fleet.run(60)
    fleet.power_off("austin-1")
    fleet.broker_starts("kept")
    fleet.run(40)
    assert 25 < seconds_of(fleet, "austin-1")[1] <= 40
    assert sum(seconds_of(fleet, "berlin-1")) <= 62


class MemoryStore(SimStore):
    def save_state(self, *arguments: Any) -> None:
        super().save_state(*arguments)
        self.flush()


def restore(store: MemoryStore) -> tuple[Availability, Uptime]:
    availability, checks = Availability(), Uptime()
    SavedUptime(store, availability, checks).restore(pytest.fail)
    return availability, checks


@pytest.mark.slow
def test_crash_keeps_the_outages_of_nodes_and_pairs() -> None:
    fleet, store = SimulatedFleet(THREE), MemoryStore()
    saved = SavedUptime(store, fleet.availability, Uptime())

    def run(seconds: int) -> None:
        for _ in range(seconds):
            fleet.run(1)
            saved.tick(fleet.scheduler.now)

    saved.save_all(fleet.scheduler.now)
    fleet.cut("berlin-1", "tokyo-1", "overlay")
    fleet.power_off("austin-1")
    run(60)
    assert nodes_down_s(fleet, restore(store)[0]) == pytest.approx(60, abs=7)
    fleet.agents["austin-1"].start()
    run(12)
    restored = restore(store)[0]
    assert nodes_down_s(fleet, restored) == nodes_down_s(fleet)
    assert seconds_of(fleet, "austin-1", restored)[1] == seconds_of(fleet, "austin-1")[1]
    assert restored.view("24h", fleet.at).total.overlay_down_s == pytest.approx(72, abs=7)


def test_crash_keeps_a_checks_outage_and_its_removal_with_few_writes() -> None:
    store, checks, writes = MemoryStore(), Uptime(), []
    saved = SavedUptime(store, Availability(), checks)
    for now in range(5, 3600, 5):
        checks.record("nas", MIDNIGHT + now - 5, MIDNIGHT + now, is_up=not 3000 < now <= 3120)
        saved.tick(now)
        writes.append(store.load_state("recent-uptime"))
    assert len(set(writes)) < 45
    assert restore(store)[1].slots("nas", DAY_S, 1, MIDNIGHT)[0].down_s == 120
    checks.forget("nas")
    saved.tick(3600)
    assert restore(store)[1].slots("nas", DAY_S, 1, MIDNIGHT)[0].down_s == 0


def test_recent_slots_do_not_replace_what_an_earlier_release_counted_after_a_rollback() -> None:
    store, checks = MemoryStore(), Uptime()
    saved = SavedUptime(store, Availability(), checks)
    checks.record("nas", MIDNIGHT, MIDNIGHT + 10, is_up=True)
    saved.tick(0)
    saved.tick(10)
    store.save_state("check-uptime", b'{"nas": {"86400": {"%d": [500, 30]}}}' % MIDNIGHT)
    assert restore(store)[1].slots("nas", DAY_S, 1, MIDNIGHT)[0].down_s == 30


@given(st.lists(st.tuples(st.sampled_from(["up", "down", "gap", "withdraw", "restart"]), st.integers(1, 2000))))
def test_ended_spans_never_change_and_add_up_to_the_downtime(steps: list[tuple[str, int]]) -> None:
    store, checks, at = MemoryStore(), Uptime(), float(MIDNIGHT)
    for action, length_s in steps[:40]:
        ended = list(checks._ended.get("nas", ()))
        if action == "withdraw":
            checks.withdraw("nas", at)
        elif action == "restart":
            SavedUptime(store, Availability(), checks).save_all(0)
            checks = restore(store)[1]
        elif action != "gap":
            checks.record("nas", at, at + length_s, is_up=action == "up", reason="" if action == "up" else "refused")
        at += length_s if action in ("up", "down", "gap") else 0
        spans = checks.spans("nas")
        assert spans[: len(ended)] == ended
        down_s = sum(each.end - each.start for each in spans if each.state == "down")
        assert sum(slot.down_s for slot in checks.slots("nas", DAY_S, 3, at)) == down_s


def test_flapping_check_has_bounded_storage_and_rewrites_only_its_own_spans() -> None:
    store, checks = MemoryStore(), Uptime()
    saved = SavedUptime(store, Availability(), checks)
    checks.record("quiet", MIDNIGHT + 99 * DAY_S, MIDNIGHT + 99 * DAY_S + 60, is_up=False, reason="refused")
    for step in range(100 * 144):
        at = MIDNIGHT + 600 * step
        checks.record("nas", at, at + 600, is_up=step % 2 == 0, reason="refused" * (step % 2))
    saved.save_all(0)
    before = store.load_parts("check-outages")
    assert sum(map(len, before.values())) + len(store.load_state("check-uptime")) < 15_000
    assert restore(store)[1].summary(["nas"], DAY_S, 90, at) == (0.5, 90 * DAY_S, 0)
    checks.record("nas", at + 600, at + 660, is_up=True)
    saved.save_all(60)
    assert len(store.load_parts("check-outages").keys() - before.keys()) == 1


@pytest.mark.parametrize("key", ["availability", "node-uptime", "check-uptime", "recent-uptime"])
def test_corrupt_part_is_reported_and_the_outages_are_kept(key: str) -> None:
    store, checks, restored, errors = MemoryStore(), Uptime(), Uptime(), []
    checks.record("nas", MIDNIGHT, MIDNIGHT + 60, is_up=False, reason="refused")
    SavedUptime(store, Availability(), checks).save_all(0)
    store.save_state(key, b"{damaged")
    SavedUptime(store, Availability(), restored).restore(lambda *error: errors.append(error))
    assert (len(errors), restored.spans("nas")) == (1, checks.spans("nas"))
