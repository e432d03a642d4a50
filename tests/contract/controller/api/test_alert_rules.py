"""Runs the shipped alert rules in Prometheus' promtool, on what the controller exports for a simulated fleet."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.samples import Sample

from browser.reference_fleet import ONE_HOME, THREE, SimulatedFleet
from support.sources import REPOSITORY
from vagus_agent.uplink.report import stopped_presence
from vagus_controller.api.metrics import render_metrics
from vagus_controller.core.detect.liveness.evidence import OFFLINE_S
from vagus_controller.models.service_checks import StoredCheck
from vagus_protocol import topics
from vagus_protocol.codec import encode
from vagus_protocol.messages import Service

RULES = REPOSITORY / "docs" / "alert-rules.yaml"


def promtool(*arguments: str | Path, stdin: str = "") -> None:
    result = subprocess.run(["promtool", *arguments], input=stdin, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr


def scrape(fleet: SimulatedFleet) -> list[Sample]:
    checks = fleet.checks.listing.current() if fleet.checks else ()
    text = render_metrics(fleet.view(), 0, 0, checks=checks).decode()
    return [sample for family in text_string_to_metric_families(text) for sample in family.samples]


def assert_alerts(fleet: SimulatedFleet, expected: set[str], directory: Path) -> None:
    """Check which alerts fire if the fleet stays as it is for 20 minutes."""
    series = []
    for sample in scrape(fleet):
        labels = ",".join(f"{name}={json.dumps(value)}" for name, value in sample.labels.items())
        series.append({"series": f"{sample.name}{{{labels}}}", "values": f"{sample.value:f}+0x20"})
    query = {
        "expr": 'group by (alertname) (ALERTS{alertstate="firing"})',
        "eval_time": "20m",
        "exp_samples": [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in expected],
    }
    test = {"interval": "1m", "input_series": series, "promql_expr_test": [query]}
    file = directory / "test.json"
    file.write_text(json.dumps({"rule_files": [str(RULES)], "tests": [test]}))
    promtool("test", "rules", file)


def shut_down(fleet: SimulatedFleet) -> None:
    agent = fleet.agents["pi-1"]
    goodbye = encode(stopped_presence(agent.config, agent.session))
    fleet.broker.disconnect(agent._client, topics.node(agent.config.fleet, "pi-1", "presence"), goodbye)
    fleet.power_off("pi-1")


def stop_agent(fleet: SimulatedFleet) -> None:
    # The machine keeps its routes, so it still answers pings.
    fleet.network.routes["pi-1"] = lambda _peer: "overlay"
    fleet.agent_stops("pi-1")


def lose_power_under_load(fleet: SimulatedFleet) -> None:
    fleet.controller.tasks["pi-1"] = 25
    fleet.run(60)
    assert fleet.view().nodes[0].load.state == "spike"
    fleet.power_off("pi-1")


def lose_a_node_and_the_backup(fleet: SimulatedFleet) -> None:
    fleet.power_off("pi-1")
    fleet.cut_everywhere("backup")


def test_promtool_accepts_the_rules_and_the_metrics() -> None:
    promtool("check", "rules", RULES)
    promtool("check", "metrics", stdin=render_metrics(SimulatedFleet(THREE).view(), 0, 0).decode())


@pytest.mark.parametrize(
    ("fault", "expected"),
    [
        pytest.param(lambda fleet: None, set(), id="healthy"),
        pytest.param(lambda fleet: fleet.cut_everywhere("overlay"), set(), id="tailscale-down"),
        pytest.param(lambda fleet: fleet.cut_everywhere("backup"), {"VagusStandbyNotProven"}, id="backup-down"),
        (stop_agent, {"VagusNodeOffline"}),
        (shut_down, {"VagusNodeDown"}),
        (lose_power_under_load, {"VagusNodeDown"}),
        (lose_a_node_and_the_backup, {"VagusNodeDown", "VagusStandbyNotProven"}),
    ],
)
def test_fault_fires_its_alerts(fault: Callable[[SimulatedFleet], None], expected: set[str], tmp_path: Path) -> None:
    fleet = SimulatedFleet(ONE_HOME)
    fault(fleet)
    fleet.run(OFFLINE_S + 5)
    assert_alerts(fleet, expected, tmp_path)


def test_lost_quorum_fires_its_alerts(tmp_path: Path) -> None:
    fleet = SimulatedFleet(THREE)
    fleet.etcd_stops("austin-1")
    fleet.etcd_stops("berlin-1")
    fleet.run(60)
    assert_alerts(fleet, {"VagusQuorumLost", "VagusQuorumAtRisk"}, tmp_path)


def test_check_that_is_down_or_unseen_fires_its_alert(tmp_path: Path) -> None:
    fleet = SimulatedFleet(ONE_HOME)
    fleet.controller.failures["nas:22"] = Service(name="", ok=False)
    fleet.load_checks({"NAS": StoredCheck(target="nas:22", node="pi-1"), "TV": StoredCheck(target="tv:80", node="old")})
    fleet.run(10)
    assert_alerts(fleet, {"VagusCheckDown", "VagusCheckUnseen"}, tmp_path)


def test_dead_node_exports_no_measurements() -> None:
    fleet = SimulatedFleet(ONE_HOME)

    def exported() -> set[str]:
        own = (sample for sample in scrape(fleet) if "pi-1" in sample.labels.get("node", sample.labels.get("pair", "")))
        return {sample.name for sample in own}

    measurements = {"vagus_node_load1", "vagus_node_temperature_celsius", "vagus_node_drift", "vagus_link_rtt_seconds"}
    assert measurements <= exported()
    fleet.power_off("pi-1")
    fleet.run(120)
    assert not measurements & exported()
    assert {"vagus_node_online", "vagus_node_liveness", "vagus_node_report_age_seconds"} <= exported()
