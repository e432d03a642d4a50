"""Tests operator-defined thresholds: which one applies, what they report, and that they never move traffic."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from sim.engine.engine_harness import NODES, ControllerHarness
from unit.controller.core.failover.policy_harness import PAIR, PolicyHarness
from vagus_controller.config import Threshold
from vagus_controller.core.detect.thresholds import Thresholds
from vagus_controller.models.records import Severity
from vagus_controller.views.snapshot import EngineSnapshot
from vagus_lab.offline import messages as build
from vagus_protocol.messages import Disk

SITES = {"a": "tokyo", "b": "tokyo", "c": "austin"}


class ThresholdHarness(ControllerHarness):
    """A fleet with adjustable reports.

    `system_overrides` overrides node a's system metrics, and `link_overrides` overrides fields of its overlay link to
    b.
    """

    system_overrides: dict[str, Any] = {}  # noqa: RUF012
    link_overrides: dict[str, Any] = {}  # noqa: RUF012

    def set_thresholds(self, *thresholds: Threshold) -> None:
        self.engine.reconfigure(replace(self.config, thresholds=thresholds))

    def links(self, node: str) -> tuple[Any, ...]:
        changes = self.link_overrides if node == "a" else {}
        return tuple(
            replace(link, **changes) if (link.peer, link.path) == ("b", "overlay") else link
            for link in super().links(node)
        )

    def report(self, *nodes: str) -> None:
        for node in nodes or NODES:
            self.seq += 1
            system = build.system(**(self.system_overrides if node == "a" else {}))
            message = build.report(node, self.seq, links=self.links(node), event_seq=self.seq, system=system)
            self.receive(node, "report", message)

    def machine_verdict(self) -> tuple[str, str]:
        """Return the code and the details of node a's worst fault, or two empty strings."""
        faults = EngineSnapshot(self.engine, self.now).full_view().nodes[0].health
        return (faults[0].code, faults[0].detail) if faults else ("", "")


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
    assert thresholds.for_node("a") == tokyo | {"disk_used": 0.95}
    assert thresholds.for_node("b") == thresholds.for_pair("a", "c") == thresholds.for_pair("c", "a") == tokyo
    assert thresholds.for_node("c") == {"disk_used": 0.9, "temperature_c": 80.0, "link_loss": 0.05}
    thresholds.reconfigure(())
    assert thresholds.for_node("a") == thresholds.for_pair("a", "b") == {}


def test_a_disk_that_fills_is_reported_until_there_is_room() -> None:
    harness = ThresholdHarness()
    harness.system_overrides = {
        "disks": (Disk(mount="/", used=0.91, free_bytes=1), Disk(mount="/data", used=0.2, free_bytes=1))
    }
    harness.run(5)
    assert harness.machine_verdict() == ("", "")
    harness.set_thresholds(Threshold(disk_used=0.9))
    harness.run(5)
    assert harness.machine_verdict() == ("full-disk", "It is 91% full (threshold 90%).")
    harness.system_overrides = {"disks": (Disk(mount="/", used=0.89, free_bytes=1),)}
    harness.run(5)
    assert harness.machine_verdict()[0] == "full-disk", "the warning must not flap near the threshold"
    harness.system_overrides = {"disks": (Disk(mount="/", used=0.87, free_bytes=1),)}
    harness.run(5)
    assert harness.machine_verdict() == ("", "")


def test_temperature_over_threshold_is_reported_only_when_it_lasts() -> None:
    harness = ThresholdHarness()
    harness.set_thresholds(Threshold(temperature_c=85.0), Threshold(scope="site", target="a", temperature_c=70.0))
    harness.system_overrides = {"temperature_c": 74.0}
    harness.run(30)
    assert harness.machine_verdict() == ("", "")
    harness.run(60)
    assert harness.machine_verdict() == ("high-temperature", "It is 74 °C (threshold 70 °C).")
    harness.system_overrides = {"temperature_c": 60.0}
    harness.run(90)
    assert harness.machine_verdict() == ("", "")


def test_sensor_uses_its_default_threshold_unless_one_is_configured() -> None:
    harness = ThresholdHarness()
    harness.system_overrides = {"sensors": {"nvme_temperature": 73.85, "fan_speed": 8020.0, "of_a_newer_agent": 1e9}}
    harness.run(30)
    assert harness.machine_verdict() == ("", "")
    harness.run(60)
    assert harness.machine_verdict() == (
        "high-nvme-temperature",
        "It is 74 °C (threshold 70 °C).",
    )
    harness.set_thresholds(Threshold(scope="node", target="a", nvme_temperature_c=80.0, fan_speed_rpm=7000.0))
    harness.run(90)
    assert harness.machine_verdict() == ("high-fan-speed", "It is 8000 rpm (threshold 7000 rpm).")


def test_load_threshold_applies_only_to_its_target_node() -> None:
    def load(*thresholds: Threshold) -> str:
        harness = ThresholdHarness()
        harness.set_thresholds(*thresholds)
        harness.system_overrides = {"runnable": 20}
        harness.run(30)
        return EngineSnapshot(harness.engine, harness.now).full_view().nodes[0].load.state

    assert load() == "spike"
    assert load(Threshold(scope="node", target="b", load_per_core=30.0)) == "spike"
    assert load(Threshold(scope="node", target="a", load_per_core=30.0)) == "normal"


@pytest.mark.parametrize(
    ("measured", "reason"),
    [
        ({"rtt_s": 0.3}, "round trip 300 ms (threshold 250 ms)"),
        ({"rtt_s": 0.1, "loss_60s": 0.03}, "3.0% lost in 60 s (threshold 2.0%)"),
    ],
)
def test_a_link_over_its_threshold_is_a_warning_and_moves_nothing(measured: dict[str, Any], reason: str) -> None:
    harness = ThresholdHarness()
    harness.link_overrides = measured
    harness.run(30)
    assert harness.pair("a--b").paths[0].verdict.state == "up"
    harness.set_thresholds(Threshold(scope="node", target="b", link_rtt_s=0.25, link_loss=0.02))
    harness.run(60)
    pair = harness.pair("a--b")
    verdict = pair.paths[0].verdict
    assert (verdict.state, verdict.severity, verdict.reason) == ("over-threshold", Severity.WARNING, reason)
    assert harness.pair("a--c").paths[0].verdict.state == "up"
    assert (pair.assigned, pair.status) == ("overlay", "settled")
    assert not harness.outbox.ledger
    harness.set_thresholds()
    harness.run(60)
    assert harness.pair("a--b").paths[0].verdict.state == "up"


@pytest.mark.parametrize(("state", "moves"), [("slow", ["failover"]), ("over-threshold", [])])
def test_exceeded_threshold_causes_no_move_even_without_quorum(state: str, moves: list[str]) -> None:
    """When etcd has lost quorum, vagus moves pairs off degraded paths. An exceeded alert threshold must not count."""
    harness = PolicyHarness()
    harness.failover.links._thresholds = Thresholds((Threshold(link_rtt_s=0.2),), lambda _: "")
    harness.link_fields["overlay"] = {"rtt_s": 0.04 if state == "slow" else 0.3}
    harness.run(130)
    harness.link_fields["overlay"] = {"rtt_s": 0.3}
    harness.run(20)
    assert harness.failover.links.verdicts[PAIR, "overlay"].state == state
    harness.quorum_lost_since = harness.now - 60
    assert [decision.kind for decision in harness.proposals()] == moves
