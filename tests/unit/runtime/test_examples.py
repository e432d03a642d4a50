"""Tests the commands `vagus-agent example` and `vagus-controller example`, and the files that they print."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from vagus_agent.__main__ import main as agent
from vagus_controller.__main__ import main as controller
from vagus_install import mosquitto

EXAMPLES = {
    agent: {
        *("agent.toml", "vagus-agent.service", "vagus-address@.service", "backoff.conf", "k3s.conf", "kubeadm.conf"),
        *("wg-endpoints", "wg-endpoints@.service", "vagus-tunnel.service", "vagus-upgrade.service"),
        *("vagus-discover.service", "vagus-discover.timer", "vagus-nftables.service", "vagus-names.service"),
        *("vagus-netmap.socket", "vagus-netmap@.service", "vagus-access.service", "vagus-fallback.service"),
        *("vagus-repair.socket", "vagus-repair@.service", "vagus-workloads.socket", "vagus-workloads@.service"),
        *("vagus-disks.socket", "vagus-disks@.service", "vagus-updates.socket", "vagus-updates@.service"),
    },
    controller: {
        *("controller.toml", "vagus-controller.service", "vagus-broker.service", "mosquitto.conf", "mosquitto.acl"),
        *("vagus-provision.path", "vagus-provision.service"),
    },
}
every_program = pytest.mark.parametrize("program", EXAMPLES, ids=["agent", "controller"])
Program = Callable[[list[str]], int]


@every_program
def test_example_command_without_name_lists_all_examples_in_80_columns(
    program: Program, capsys: pytest.CaptureFixture[str]
) -> None:
    assert program(["example"]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert {line.split()[0] for line in lines} == EXAMPLES[program]
    assert all(len(line.split()) > 3 and len(line) <= 80 for line in lines)


@pytest.mark.slow
@every_program
def test_example_command_prints_the_named_file_unchanged(program: Program, capsys: pytest.CaptureFixture[str]) -> None:
    folder = Path(__import__(program.__module__, fromlist=["x"]).__file__).with_name("examples")
    for name in EXAMPLES[program]:
        assert program(["example", name]) == 0
        assert capsys.readouterr().out == (folder / name).read_text()


@every_program
def test_unknown_example_name_is_an_error_that_lists_available_ones(
    program: Program, capsys: pytest.CaptureFixture[str]
) -> None:
    assert program(["example", "../__main__.py"]) == 2
    captured = capsys.readouterr()
    assert captured.out == ""
    assert "../__main__.py: no such example; available: " in captured.err


def test_mosquitto_files_are_rendered_with_the_fleets_settings() -> None:
    settings = mosquitto.settings(port=9883, connections=7).splitlines()
    assert {"listener 9883", "max_connections 7"} < set(settings)
    unit = mosquitto.unit(memory="1G", connections=7).splitlines()
    assert {"MemoryMax=1G", "LimitNOFILE=263"} < set(unit)
    acl = mosquitto.acl("harbour", controller="brain", home_assistant="ha")
    assert "vagus/1/home/" not in acl
    assert {"user brain", "user homeassistant", "topic readwrite ha/#"} < set(acl.splitlines())
    assert "\nuser homeassistant" not in mosquitto.acl("harbour")
