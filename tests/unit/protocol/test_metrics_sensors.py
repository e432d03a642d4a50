"""Tests that a sensor in the metric registry appears in Prometheus, Home Assistant and `vagusctl`."""

from __future__ import annotations

import io
import json

import msgspec
from rich.console import Console

from browser.samples import OSAKA, healthy, with_sensors
from vagus_controller.api.metrics import render_metrics
from vagus_controller.config import Threshold
from vagus_controller.ctl.node_columns import print_nodes
from vagus_controller.mqtt.home_assistant_messages import retained

FLEET = with_sensors(OSAKA, nvme_temperature=41.87, fan_speed=2940.0)


def test_prometheus_exports_sensor_only_for_nodes_that_have_it() -> None:
    lines = render_metrics(FLEET, 0, 0).decode().splitlines()
    assert [line for line in lines if line.startswith(("vagus_node_nvme", "vagus_node_fan"))] == [
        'vagus_node_nvme_temperature_celsius{node="pi-osaka",site="osaka"} 41.9',
        'vagus_node_fan_speed_rpm{node="pi-osaka",site="osaka"} 2940.0',
    ]


def test_home_assistant_sensor_entity_remains_when_its_reading_is_missing() -> None:
    messages, baseline = retained(FLEET, "ha"), retained(healthy(), "ha")
    fan, nvme = (json.loads(messages[topic]) for topic in sorted(messages.keys() - baseline.keys()))
    assert (nvme["device_class"], nvme["unit_of_measurement"]) == ("temperature", "°C")
    assert fan["value_template"] == "{{ value_json.get('fan_speed') }}"
    state = json.loads(messages[fan["state_topic"]])
    assert (state["nvme_temperature"], state["fan_speed"]) == (42, 2900)
    assert retained(healthy(), "ha", messages).keys() == messages.keys()


def test_vagusctl_shows_sensor_column_only_if_a_node_reports_it() -> None:
    def render_table(fleet) -> str:
        console = Console(file=io.StringIO(), width=200)
        print_nodes(console, fleet.nodes)
        return " ".join(console.file.getvalue().split())

    assert "58 °C 42 °C 2900 rpm" in render_table(FLEET)
    assert "fan" not in render_table(healthy()).lower()


def test_stored_threshold_omits_unset_fields_so_that_older_releases_can_read_it() -> None:
    assert msgspec.to_builtins(Threshold(disk_used=0.9)) == {"disk_used": 0.9}
