"""Tests operator-defined thresholds: which one applies, what they report, and that they never move traffic."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from unit.brain_world import NODES, Floor
from unit.pair_world import PAIR, World
from vagus_controller.config import Threshold
from vagus_controller.core.detect.thresholds import Thresholds
from vagus_controller.models.records import Severity
from vagus_controller.views.snapshot import Snapshot
from vagus_lab.offline import messages as build
from vagus_protocol.messages import Disk

SITES = {"a": "tokyo", "b": "tokyo", "c": "austin"}


class Watched(Floor):
    """A fleet with adjustable reports.

    `figures` overrides node a's system metrics, and `measured` overrides fields of its overlay link to b.
    """

    figures: dict[str, Any] = {}  # noqa: RUF012
    measured: dict[str, Any] = {}  # noqa: RUF012

    def set(self, *thresholds: Threshold) -> None:
        self.brain.reconfigure(replace(self.config, thresholds=thresholds))

    def links(self, node: str) -> tuple[Any, ...]:
        changes = self.measured if node == "a" else {}
        return tuple(
            replace(each, **changes) if (each.peer, each.path) == ("b", "overlay") else each
            for each in super().links(node)
        )

    def report(self, *nodes: str) -> None:
        for node in nodes or NODES:
            self.seq += 1
            system = build.system(**(self.figures if node == "a" else {}))
            told = build.report(node, self.seq, links=self.links(node), event_seq=self.seq, system=system)
            self.say(node, "report", told)

    def machine(self) -> tuple[str, str]:
        node = Snapshot(self.brain, self.now).whole().nodes[0]
        return (node.machine.state, node.machine.reason) if node.machine is not None else ("", "")


def test_most_specific_threshold_wins_for_each_metric() -> None:
    thresholds = Thresholds(
        (
            Threshold(disk_used=0.9, temperature_c=80.0, link_loss=0.05),
            Threshold(scope="site", target="tokyo", temperature_c=70.0, load_per_core=3.0),
            Threshold(scope="node", target="a", disk_used=0.95),
        ),
        SITES.__getitem__,
    )
    tokyo = {"load_per_core": 3.0, "disk_used": 0.9, "temperature_c": 70.0, "link_loss": 0.05}
    assert thresholds.of("a") == tokyo | {"disk_used": 0.95}
    assert thresholds.of("b") == thresholds.between("a", "c") == thresholds.between("c", "a") == tokyo
    assert thresholds.of("c") == {"disk_used": 0.9, "temperature_c": 80.0, "link_loss": 0.05}
    thresholds.reconfigure(())
    assert thresholds.of("a") == thresholds.between("a", "b") == {}


def test_a_disk_that_fills_is_reported_until_there_is_room() -> None:
    floor = Watched()
    floor.figures = {"disks": (Disk(mount="/", used=0.91, free_bytes=1), Disk(mount="/data", used=0.2, free_bytes=1))}
    floor.run(5)
    assert floor.machine() == ("", "")
    floor.set(Threshold(disk_used=0.9))
    floor.run(5)
    assert floor.machine() == ("full-disk", "/ is 91% full (threshold 90%): free some space there")
    floor.figures = {"disks": (Disk(mount="/", used=0.89, free_bytes=1),)}
    floor.run(5)
    assert floor.machine()[0] == "full-disk", "it does not come and go"
    floor.figures = {"disks": (Disk(mount="/", used=0.87, free_bytes=1),)}
    floor.run(5)
    assert floor.machine() == ("", "")


def test_temperature_over_threshold_is_reported_only_when_it_lasts() -> None:
    floor = Watched()
    floor.set(Threshold(temperature_c=85.0), Threshold(scope="site", target="a", temperature_c=70.0))
    floor.figures = {"temperature_c": 74.0}
    floor.run(30)
    assert floor.machine() == ("", "")
    floor.run(60)
    assert floor.machine() == ("high-temperature", "74 °C (threshold 70 °C): improve its cooling")
    floor.figures = {"temperature_c": 60.0}
    floor.run(90)
    assert floor.machine() == ("", "")


def test_sensor_uses_its_default_threshold_unless_one_is_configured() -> None:
    floor = Watched()
    floor.figures = {"sensors": {"nvme_temperature": 73.85, "fan_speed": 8020.0, "of_a_newer_agent": 1e9}}
    floor.run(30)
    assert floor.machine() == ("", "")
    floor.run(60)
    assert floor.machine() == ("high-nvme-temperature", "NVMe temperature is 74 °C (threshold 70 °C): cool the drive")
    floor.set(Threshold(scope="node", target="a", nvme_temperature_c=80.0, fan_speed_rpm=7000.0))
    floor.run(90)
    assert floor.machine() == ("high-fan-speed", "Fan speed is 8000 rpm (threshold 7000 rpm)")


def test_load_threshold_applies_only_to_its_target_node() -> None:
    def load(*thresholds: Threshold) -> str:
        floor = Watched()
        floor.set(*thresholds)
        floor.figures = {"runnable": 20}
        floor.run(30)
        return Snapshot(floor.brain, floor.now).whole().nodes[0].load.state

    assert load() == "spike"
    assert load(Threshold(scope="node", target="b", load_per_core=30.0)) == "spike"
    assert load(Threshold(scope="node", target="a", load_per_core=30.0)) == "normal"


@pytest.mark.parametrize(
    ("measured", "words"),
    [
        ({"rtt_s": 0.3}, "round trip 300 ms (threshold 250 ms)"),
        ({"rtt_s": 0.1, "loss_60s": 0.03}, "3.0% lost in 60 s (threshold 2.0%)"),
    ],
)
def test_a_link_over_its_threshold_is_a_warning_and_moves_nothing(measured: dict[str, Any], words: str) -> None:
    floor = Watched()
    floor.measured = measured
    floor.run(30)
    assert floor.pair("a--b").paths[0].verdict.state == "up"
    floor.set(Threshold(scope="node", target="b", link_rtt_s=0.25, link_loss=0.02))
    floor.run(60)
    pair = floor.pair("a--b")
    verdict = pair.paths[0].verdict
    assert (verdict.state, verdict.severity, verdict.reason) == ("over-threshold", Severity.WARNING, words)
    assert floor.pair("a--c").paths[0].verdict.state == "up"
    assert (pair.assigned, pair.status) == ("overlay", "settled")
    assert not floor.outbox.ledger
    floor.set()
    floor.run(60)
    assert floor.pair("a--b").paths[0].verdict.state == "up"


@pytest.mark.parametrize(("state", "moves"), [("slow", ["failover"]), ("over-threshold", [])])
def test_exceeded_threshold_causes_no_move_even_without_quorum(state: str, moves: list[str]) -> None:
    """Without quorum a pair leaves any impaired path, but an alert threshold must not trigger that move."""
    world = World()
    world.failover.links._thresholds = Thresholds((Threshold(link_rtt_s=0.2),), lambda _: "")
    world.figures["overlay"] = {"rtt_s": 0.04 if state == "slow" else 0.3}
    world.pass_time(130)
    world.figures["overlay"] = {"rtt_s": 0.3}
    world.pass_time(20)
    assert world.failover.links.verdicts[PAIR, "overlay"].state == state
    world.quorum_lost_since = world.now - 60
    assert [each.kind for each in world.wishes()] == moves
