"""Tests how a node stores the choice that it is frugal."""

from __future__ import annotations

import json

from unit.install.new_node import host_plan, new_node
from unit.install.system_harness import release_dir
from vagus_install import playbook, remove
from vagus_install.apply import InstallRun
from vagus_install.frugality import FRUGAL_FILE
from vagus_inventory import descriptions


def test_ansible_sets_and_keeps_the_choice_and_uninstalling_removes_it(tmp_path, monkeypatch):
    machine = new_node(tmp_path, monkeypatch)
    on = {"vagus_frugal": True}
    for variables, expected in ((on, True), ({}, True), ({"vagus_frugal": False}, False), (on, True)):
        planned = host_plan.__wrapped__(
            vagus_monitor_only=None if variables == on else True, vagus_service_addresses=["100.64.1.1"], **variables
        )
        planned["release_dir"] = release_dir(tmp_path)
        task = descriptions.build_task(planned, "node", "present", restart=False, reloads=False, check=False)
        for run in (InstallRun(machine, force=True), repeated := InstallRun(machine, force=True)):
            playbook.run_task(run, json.loads(json.dumps(task)))
        assert (machine.path(FRUGAL_FILE).exists(), repeated.changes, "tunnel" in planned) == (expected, [], False)
    remove.remove(InstallRun(machine), ["node"], remove_shared=False)
    assert not machine.path(FRUGAL_FILE).exists()
