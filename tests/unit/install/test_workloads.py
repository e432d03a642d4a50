"""Tests how setup asks for, installs and removes the helper that lists containers."""

from __future__ import annotations

import json

import pytest

from unit.install.new_node import host_plan, new_node, set_up
from unit.install.system_harness import release_dir
from vagus_agent.diagnostics import upgrade_steps
from vagus_controller.upgrade.steps import StepFleet, StepNode, remaining_steps
from vagus_install import helpers, playbook, remove
from vagus_install.apply import InstallRun
from vagus_install.machine import UNITS, InstallError
from vagus_inventory import descriptions
from vagus_lab.offline import messages as build
from vagus_protocol.upgrade_steps import UpgradeStepCode
from vagus_protocol.workloads import RUNTIME_PROGRAMS, WATCH_COMMAND


@pytest.fixture
def machine(tmp_path, monkeypatch):
    return new_node(tmp_path, monkeypatch)


def is_on(machine):
    is_active = "vagus-workloads.socket" in machine.active
    assert machine.path(f"{UNITS}/vagus-workloads@.service").exists() == is_active
    return is_active


def test_setup_and_the_agent_look_for_the_same_runtimes():
    assert set(helpers.RUNTIME_PROGRAMS) == RUNTIME_PROGRAMS.keys()


@pytest.mark.parametrize(("has_runtime", "yes"), [(True, True), (True, False), (False, True)])
def test_setup_asks_only_a_new_node_with_a_runtime(machine, has_runtime, yes):
    if has_runtime:
        machine.put("/usr/bin/podman", "")
    for answer in (yes, not yes):
        set_up(yes=answer)
        assert is_on(machine) == (has_runtime and yes)
    remove.remove(InstallRun(machine), ["node"], remove_shared=False)
    assert (is_on(machine), machine.glob("/etc/vagus/*containers*")) == (False, [])


@pytest.mark.parametrize("choice", [True, False])
def test_upgrade_lists_the_step_until_the_owner_has_chosen(machine, choice):
    set_up()
    machine.put("/usr/bin/dockerd", "")
    etc, step = machine.path("/etc"), UpgradeStepCode.WATCH_CONTAINERS
    set_up(watch_containers=choice, check=True)
    [note] = upgrade_steps.notes(etc)
    assert WATCH_COMMAND in note
    node = StepNode("a", "0.10.0", build.report("a", 1, steps=upgrade_steps.find([step], etc)))
    assert remaining_steps(StepFleet("0.10.0", "0.9.0", [node])) == [(step, ("a",))]
    machine.commands.clear()
    set_up(watch_containers=choice)
    assert (is_on(machine), upgrade_steps.notes(etc)) == (choice, [])
    assert not any("restart" in command for command in machine.commands)


def test_ansible_variable_sets_the_choice_and_a_second_run_changes_nothing(machine, tmp_path):
    for variables in ({}, {"vagus_watch_containers": True}, {"vagus_watch_containers": False}):
        planned = host_plan(**variables) | {"release_dir": release_dir(tmp_path)}
        task = descriptions.build_task(planned, "node", "present", restart=False, reloads=False, check=False)
        for run in (InstallRun(machine, force=True), repeated := InstallRun(machine, force=True)):
            playbook.run_task(run, json.loads(json.dumps(task)))
        assert (is_on(machine), repeated.changes) == (any(variables.values()), [])
    with pytest.raises(InstallError, match="vagus_watch_containers"):
        set_up(watch_containers=True)
