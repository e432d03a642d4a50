"""Tests who may allow remote upgrades, and that the permission can be withdrawn."""

from __future__ import annotations

from argparse import Namespace
from types import SimpleNamespace

import pytest

from vagus_agent.upgrade import UpgradeError, commands


@pytest.fixture
def node(monkeypatch, tmp_path):
    node = SimpleNamespace(uid=0, active="1.0", answers=True, systemctl=[], unit=tmp_path / "vagus-upgrade.service")

    def query():
        if not node.answers:
            raise UpgradeError("no answer from a controller")

    monkeypatch.setattr(commands.os, "geteuid", lambda: node.uid)
    monkeypatch.setattr(commands.os, "sync", lambda: None)
    monkeypatch.setattr(commands, "_UNIT", node.unit)
    monkeypatch.setattr(commands, "_DROP_IN", tmp_path / "drop-ins/controller.conf")
    monkeypatch.setattr(commands, "_systemctl", lambda *arguments: node.systemctl.append(arguments))
    monkeypatch.setattr(commands, "Installation", lambda _echo: node)
    monkeypatch.setattr(commands, "ReleaseSource", lambda *_: SimpleNamespace(query=query))
    return node


def upgrade(**options):
    defaults = {"allow_remote": False, "deny_remote": False, "follow": False, "config": None, "controller": ""}
    return commands.run(Namespace(command="upgrade", **defaults | options))


@pytest.mark.parametrize(("name", "value"), [("uid", 1000), ("active", ""), ("answers", False)])
def test_permission_needs_root_a_release_and_a_controller(node, name, value):
    setattr(node, name, value)
    assert upgrade(allow_remote=True) == 1
    assert (node.unit.exists(), node.systemctl) == (False, [])


def test_permission_can_be_withdrawn_without_the_controller(node, tmp_path):
    assert upgrade(allow_remote=True, controller="vps:9000") == 0
    assert ("enable", "--quiet", node.unit.name) in node.systemctl
    assert "CONTROLLER=vps:9000" in commands._DROP_IN.read_text()
    node.answers = False
    assert upgrade(deny_remote=True) == 0
    assert ("disable", "--quiet", "--now", node.unit.name) in node.systemctl
    assert list(tmp_path.iterdir()) == []
