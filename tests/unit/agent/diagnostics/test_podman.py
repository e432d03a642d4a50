"""Tests that the agent reports a backup network that overlaps Podman's network or another local network."""

from __future__ import annotations

from ipaddress import ip_network
from pathlib import Path
from typing import Any

import pytest

from vagus_agent.config import Config, MqttConfig, PathConfig, Peer
from vagus_agent.diagnostics import podman
from vagus_agent.diagnostics.checks.table import find_for_link
from vagus_agent.diagnostics.model import HostFacts, TunnelState

PODMAN = ip_network("10.88.0.0/16")
SETTINGS = "etc/containers/containers.conf"
INSTALLED = {"usr/bin/podman": ""}


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({}, None),
        (INSTALLED, "10.88.0.0/16"),
        (INSTALLED | {SETTINGS: '[network]\n# default_subnet = "10.1.0.0/16"\n'}, "10.88.0.0/16"),
        (INSTALLED | {SETTINGS: '[network]\ndefault_subnet = "10.1.0.0/16"\n'}, "10.1.0.0/16"),
        (INSTALLED | {f"{SETTINGS}.d/own.conf": '[network]\ndefault_subnet = "10.2.0.0/16"\n'}, "10.2.0.0/16"),
        (INSTALLED | {SETTINGS: "[network"}, None),
    ],
)
def test_default_network_follows_podmans_settings(tmp_path: Path, files: dict[str, str], expected: str | None) -> None:
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert podman.default_network(tmp_path) == (expected and ip_network(expected))


@pytest.mark.parametrize(
    ("network", "host", "named"),
    [
        ("10.88.0.0/24", {"podman_network": PODMAN}, ["Podman"]),
        ("10.88.0.0/24", {"podman_network": PODMAN, "lans": {PODMAN: "podman0"}}, ["Podman"]),
        ("10.87.0.0/24", {"podman_network": PODMAN, "lans": {ip_network("fd00::/64"): "eth0"}}, []),
        ("10.87.0.0/24", {"lans": {ip_network("10.87.0.0/16"): "eth0"}}, ["eth0"]),
        ("10.87.0.0/24", {"lans": {ip_network("10.87.0.0/24"): "wlan0"}, "tunnels": {}}, []),
    ],
)
def test_overlap_with_a_wireguard_backup_is_an_obstacle(network: str, host: dict[str, Any], named: list[str]) -> None:
    backup = PathConfig(name="backup", interface="wg0", networks=(ip_network(network),))
    peer = Peer(name="tokyo", addresses=())
    config = Config(
        fleet="f",
        node="austin",
        addresses=(),
        paths=(PathConfig(name="overlay", interface="tailscale0"), backup),
        mqtt=MqttConfig(brokers=()),
        keys_file="/nowhere",
        peers=(peer,),
    )
    facts = HostFacts(**{"tunnels": {"wg0": TunnelState(0, ())}} | host)
    overlaps = [each for each in find_for_link(config, peer, backup, facts) if each.code == "network-overlap"]
    assert all(name in each.text for name, each in zip(named, overlaps, strict=True))
