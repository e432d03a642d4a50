"""Tests that the programs around the agent read its settings in every encoding that the agent accepts."""

from __future__ import annotations

import tomllib

import pytest

from unit.install.new_node import new_node, set_up
from vagus_agent.names import updater
from vagus_install import line
from vagus_install.machine import AGENT_TOML

pytestmark = pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-be"])


def save_as(encoding, file):
    file.write_bytes(file.read_text().replace("\n", "\r\n").encode(encoding))


def test_installer_reads_the_settings(encoding, tmp_path, monkeypatch):
    system = new_node(tmp_path, monkeypatch)
    expected = tomllib.loads(system.read(AGENT_TOML))
    save_as(encoding, system.path(AGENT_TOML))
    assert line.existing_settings(system) == expected
    set_up(yes=True)
    assert "vagus-agent" in system.enabled


def test_names_updater_reads_the_settings(encoding, tmp_path, monkeypatch):
    file = tmp_path / "agent.toml"
    file.write_bytes('[tailscale]\npath = "overlay"\nsocket = "/run/own.sock"\n'.encode(encoding))
    sockets = []
    monkeypatch.setattr(updater, "_routed_addresses", lambda _: ())
    monkeypatch.setattr(updater.HostsUpdater, "__init__", lambda _, config, __: sockets.append(config.socket))
    monkeypatch.setattr(updater.HostsUpdater, "update", lambda *_, **__: None)
    updater.main(str(file), str(tmp_path), "--once")
    assert sockets == ["/run/own.sock"]
