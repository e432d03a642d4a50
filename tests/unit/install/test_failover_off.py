"""Tests what Ansible leaves on a node whose failover is turned off."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from unit.ansible.inventory_samples import valid_fleet
from unit.install.system_harness import FakeSystem, release_dir
from vagus_install import cluster, playbook
from vagus_install.apply import InstallRun
from vagus_install.machine import UNITS
from vagus_inventory import descriptions, plan, secrets


def test_addresses_do_not_return_at_the_next_boot(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cluster, "has_plain_etcd", lambda: False)
    machine = FakeSystem(tmp_path / "machine")
    for monitored in (False, True):
        fleet = valid_fleet({"tokyo": {"vagus_monitor_only": monitored, "vagus_service_addresses": ["100.64.0.1"]}})
        names = list(fleet.nodes_by_name)
        stored, _ = secrets.generate_missing({}, users=names, tunnels=names, hosts=["a"], random=os.urandom)
        planned = plan.host_plan(fleet, fleet.hosts["tokyo"], stored, "") | {"release_dir": release_dir(tmp_path)}
        task = descriptions.build_task(planned, "node", "present", restart=False, reloads=False, check=False)
        playbook.run_task(InstallRun(machine, force=True), task)
        assert ("vagus-address@" in machine.read(f"{UNITS}/vagus-addresses.service")) != monitored
