"""Tests how setup and Ansible ask whether checks may search private pages for a text."""

from __future__ import annotations

import json

import pytest

from unit.install.new_node import host_plan, new_node, set_up
from unit.install.system_harness import release_dir
from vagus_agent.collectors.checks.page import CONSENT_FILE
from vagus_install import playbook, remove
from vagus_install.apply import InstallRun
from vagus_install.machine import InstallError
from vagus_inventory import descriptions


@pytest.fixture
def machine(tmp_path, monkeypatch):
    return new_node(tmp_path, monkeypatch)


@pytest.mark.parametrize("yes", [True, False])
def test_setup_asks_only_a_new_node(machine, yes):
    for answer in (yes, not yes):
        set_up(yes=answer)
        assert machine.path(CONSENT_FILE).exists() == yes
    remove.remove(InstallRun(machine), ["node"], remove_shared=False)
    assert not machine.path(CONSENT_FILE).exists()


def test_option_changes_the_choice_without_a_restart(machine):
    set_up(yes=False)
    machine.commands.clear()
    for choice in (True, False):
        set_up(read_private_pages=choice, check=True)
        assert machine.path(CONSENT_FILE).exists() != choice
        set_up(read_private_pages=choice)
        assert machine.path(CONSENT_FILE).exists() == choice
    assert not any("restart" in command for command in machine.commands)


@pytest.mark.parametrize("choices", [(None, False, None, True), (False, None)])
def test_ansible_allows_it_on_a_new_node_unless_the_inventory_refuses(machine, tmp_path, choices):
    is_allowed = True
    for choice in choices:
        variables = {} if choice is None else {"vagus_read_private_pages": choice}
        is_allowed = is_allowed if choice is None else choice
        planned = host_plan(**variables) | {"release_dir": release_dir(tmp_path)}
        task = descriptions.build_task(planned, "node", "present", restart=False, reloads=False, check=False)
        for run in (InstallRun(machine, force=True), repeated := InstallRun(machine, force=True)):
            playbook.run_task(run, json.loads(json.dumps(task)))
        assert (machine.path(CONSENT_FILE).exists(), repeated.changes) == (is_allowed, [])
    with pytest.raises(InstallError, match="vagus_read_private_pages"):
        set_up(read_private_pages=True)
