"""`vagus-controller report`: shows or changes the `[report]` settings, which apply to all agents."""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path

from msgspec.structs import asdict

from vagus_controller.joining.provision import Printer, is_managed_by_ansible
from vagus_controller.maintenance import live, machine
from vagus_controller.models.records import Refused
from vagus_controller.models.views import NodeView
from vagus_controller.settings.loader import load
from vagus_install.machine import CONTROLLER
from vagus_install.toml_text import set_values
from vagus_runtime.settings import read_text


def show(settings: Path, echo: Printer) -> None:
    for key, value in asdict(load(settings).report).items():
        echo(f"{key}: {'not set' if value is None else json.dumps(value, ensure_ascii=False)}")


def change(settings: Path, values: Mapping[str, object], echo: Printer) -> None:
    """Change `[report]` settings and wait for the nodes to apply them. A value of None removes the setting."""
    before = load(settings)
    if is_managed_by_ansible(settings.parent):
        raise Refused("Ansible writes these settings: put `report` into vagus_controller_settings, and run site.yml")
    fleet = live.fetch_fleet(before)
    machine.write_settings(settings, set_values(read_text(settings), "report", values))
    machine.systemctl("reload", CONTROLLER)
    show(settings, echo)
    if before.join is not None and len(before.join.brokers) > 1:
        echo("Run the same command on every controller: nodes follow the one that leads.")
    if not fleet.leads or load(settings).report == before.report:
        return
    reporting = [node for node in fleet.nodes if live.is_reporting(node)]
    terms = {node.name: _term(node) for node in reporting}
    echo("Waiting for the nodes")
    late = live.wait_for_nodes(before, terms, echo, lambda node: _term(node) > terms[node.name])
    if absent := sorted((*late, *(node.name for node in fleet.nodes if node not in reporting))):
        echo(f"Not reporting now: {', '.join(absent)}. They get the settings when they connect.")
    echo("A key in a node's own [report] overrides these.")


def _term(node: NodeView) -> tuple[int, int]:
    return node.epoch, node.generation
