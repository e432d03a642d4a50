"""Tests who may allow remote upgrades, that the permission can be withdrawn, and the option --add-etcd."""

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
        return SimpleNamespace(version="2.0")

    monkeypatch.setattr(commands.os, "geteuid", lambda: node.uid)
    monkeypatch.setattr(commands.os, "sync", lambda: None)
    monkeypatch.setattr(commands, "_UNIT", node.unit)
    monkeypatch.setattr(commands, "_DROP_IN", tmp_path / "drop-ins/controller.conf")
    monkeypatch.setattr(commands, "_systemctl", lambda *arguments: node.systemctl.append(arguments))
    monkeypatch.setattr(commands, "Installation", lambda _echo: node)
    monkeypatch.setattr(commands, "ReleaseSource", lambda *_, **__: SimpleNamespace(query=query))
    return node


def upgrade(**options):
    flags = dict.fromkeys(("allow_remote", "deny_remote", "follow", "add_etcd"), False)
    defaults = {**flags, "config": None, "controller": ""}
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


@pytest.mark.parametrize(
    ("is_new", "etcd", "discovers", "systemctl"),
    [
        (True, object(), True, [("try-restart", "vagus-agent")]),
        (True, None, True, [("start", "vagus-discover.service")]),
        (True, None, False, []),
        (False, object(), True, []),
    ],
)
def test_new_etcd_client_is_used_at_once(node, monkeypatch, is_new, etcd, discovers, systemctl):
    monkeypatch.setattr(commands, "load", lambda _: SimpleNamespace(etcd=etcd))
    node.add_etcd = lambda _: is_new
    if discovers:
        node.unit.with_name("vagus-discover.service").touch()
    assert (upgrade(add_etcd=True), node.systemctl) == (0, systemctl)


def test_error_suggests_an_upgrade_if_the_controller_no_longer_has_the_etcd_client(node, capsys):
    def add_etcd(_source):
        raise UpgradeError("the release has no file grpcio.whl")

    node.add_etcd = add_etcd
    assert (upgrade(add_etcd=True), node.systemctl) == (1, [])
    assert capsys.readouterr().err.endswith("no file grpcio.whl; run `sudo vagus-agent upgrade`\n")
