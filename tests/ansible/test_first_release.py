"""Tests a direct upgrade to this release from a fleet that the playbooks of release 0.1 installed."""

from __future__ import annotations

import json

import pytest
import yaml

from hosts import booted
from other_version import BUILT_VERSION
from playbook_fleet import PlaybookFleet, all_proven, build_release, changed_tasks, extract_source
from snapshot import left_behind
from vagus_lab.polling import DEFAULT_TIMEOUT_S

RELEASE_0_1 = "ee2775cb0dfb"
SHOW_KEYS = (
    """cd /etc/vagus; cat ca.pem agent/mqtt-password /sys/class/net/wg-vagus/ifindex; grep -o '".*' agent/keys.toml"""
)


@pytest.fixture
def fleet(tmp_path):
    source = extract_source(RELEASE_0_1, tmp_path / "source")
    with booted("vps", "tokyo") as hosts:
        yield PlaybookFleet(hosts, build_release(tmp_path / "old", source, builder=source), vps_is_node=True)


def test_upgrade_from_release_0_1_keeps_the_keys_and_the_tunnels(fleet, tmp_path):
    before = {name: host.snapshot() for name, host in fleet.hosts.items()}
    # Convert the inventory to JSON. The playbooks of release 0.1 fail to save host names that Ansible has read from
    # YAML.
    fleet.inventory.write_text(json.dumps(yaml.safe_load(fleet.inventory.read_text())))
    fleet.play("site.yml", source=tmp_path / "source")
    fleet.until("/links", all_proven, DEFAULT_TIMEOUT_S)
    keys = [host.ssh(SHOW_KEYS).stdout for host in fleet.nodes]

    fleet.release = build_release(tmp_path / "new")
    fleet.write_inventory()
    fleet.play("site.yml", "-e", "vagus_activate=true")
    fleet.until("/links", all_proven, DEFAULT_TIMEOUT_S)
    assert [node["version"] for node in fleet.api_get("/nodes")] == [BUILT_VERSION] * 2
    assert [host.ssh(SHOW_KEYS).stdout for host in fleet.nodes] == keys
    assert set(changed_tasks(fleet.play("site.yml")).values()) == {0}

    fleet.play("uninstall.yml", "-e", "vagus_uninstall=proving")
    for name, host in fleet.hosts.items():
        assert left_behind(before[name], host.snapshot()) == [], name
