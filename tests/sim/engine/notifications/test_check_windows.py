"""Tests the maintenance windows of checks, down to the delivered notification."""

from __future__ import annotations

import shlex
import time
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from sim.engine.service_harness import ServiceFleet
from vagus_controller.config import Window
from vagus_controller.core.detect.machine.schedule_text import suggest_window
from vagus_controller.views.snapshot import EngineSnapshot
from vagus_protocol.messages import CheckFailure, Mute

TARGETS = {"Cloud": "http://192.168.1.20/", "Router": "http://192.168.1.1/"}


def with_window(target: str) -> ServiceFleet:
    """Return a fleet in which the window of `target` is open for the next 14 to 15 minutes."""
    fleet = ServiceFleet(TARGETS)
    start, end = (time.strftime("%H:%M", time.gmtime(fleet.wall + offset)) for offset in (0, 900))
    window = Window(at=f"* {start}-{end}", reason="backup", scope="check", target=target)
    fleet.config = replace(fleet.config, failover=replace(fleet.config.failover, windows=(window,)))
    fleet.engine.reconfigure(fleet.config)
    return fleet


def titles(fleet: ServiceFleet, seconds: float) -> list[str]:
    return [each.title.partition("] ")[2] for each in fleet.wait(seconds)]


@pytest.mark.parametrize("target", ["cloud", "check:Cloud"])
def test_check_that_is_still_down_alerts_when_its_window_ends_and_hides_no_other(target: str) -> None:
    fleet = with_window(target)
    fleet.failures = dict.fromkeys(TARGETS, CheckFailure.REFUSED)
    assert titles(fleet, 800) == ["warning: Router is down"]
    assert titles(fleet, 160) == ["warning: Cloud is down"]


@pytest.mark.parametrize(
    ("target", "new_check", "alerted"),
    [("check:Cloud", "Cloud", "Cloud"), ("Cloud", "Cloud", "Drive"), ("Cloud", "Wiki", "Wiki")],
    ids=["stored window keeps its check", "name in the file wins", "window in the file follows the rename"],
)
def test_window_after_cloud_is_renamed_to_drive(target: str, new_check: str, alerted: str) -> None:
    fleet = with_window(target)
    old, options = fleet.orders["Cloud"], fleet.options["Cloud"]
    fleet.orders = {"Drive": replace(old, name="Drive"), new_check: replace(fleet.orders["Router"], name=new_check)}
    fleet.options = {"Drive": options, new_check: options._replace(id=f"{new_check}~0123abcd")}
    fleet.save()
    fleet.failures = dict.fromkeys(fleet.orders, CheckFailure.REFUSED)
    assert titles(fleet, 400) == [f"warning: {alerted} is down"]


def test_window_of_a_check_leaves_failover_on() -> None:
    fleet = with_window("Cloud")
    head = EngineSnapshot(fleet.engine, fleet.now, at=fleet.wall).head
    assert (head.windows, head.faults, bool(fleet.engine.failover.windows)) == ((), (), False)
    assert [(each.kind, each.target, each.stops_failover) for each in head.silences] == [("window", "Cloud", False)]


def test_mutes_of_checks_and_nodes_keep_each_other_and_only_those_of_nodes_are_handed_over() -> None:
    fleet = ServiceFleet(TARGETS)
    mute = Mute(scope="node", target="a", who="ann", since=int(fleet.wall), until=int(fleet.wall) + 60)
    fleet.options["Cloud"] = fleet.options["Cloud"]._replace(muted_until=fleet.wall + 60)
    fleet.save()
    fleet.engine.set_mutes((mute,))
    for _ in range(2):
        head = EngineSnapshot(fleet.engine, fleet.now, at=fleet.wall).head
        assert [(each.scope, each.target) for each in head.silences] == [("node", "a"), ("check", "Cloud")]
        assert head.mutes == fleet.engine.handover.read_mutes() == (mute,)
        fleet.save()


def test_three_brief_nightly_stops_get_one_command_for_all_their_checks() -> None:
    names = ("check:Mum's cloud", "check:Wiki~0123abcd")
    troubles = [SimpleNamespace(state="failing-check", name=name, over=True) for name in names]
    nights = [SimpleNamespace(at=day * 86_400 + 3 * 3600, lasted_s=150) for day in range(3)]
    command = suggest_window((), SimpleNamespace(occurrences=nights, troubles=troubles)).split("`")[1]
    assert shlex.split(command)[4:9] == ["* 02:55-03:10", "--check", "Mum's cloud", "--check", "Wiki"]
