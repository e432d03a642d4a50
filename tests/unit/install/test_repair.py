"""Tests how setup asks for, stores and removes the permission to restart a stuck tailscaled."""

from __future__ import annotations

import json
import os
import pty
import sys
import tomllib

import pytest

from unit.install.new_node import host_plan, new_node, set_up
from unit.install.system_harness import release_dir
from vagus_agent.base.settings.loader import load
from vagus_install import consent, monitoring, playbook, record, remove, repair, survey, toml_text
from vagus_install.apply import InstallRun
from vagus_install.machine import AGENT_TOML, UNITS, InstallError
from vagus_install.system import LocalSystem
from vagus_inventory import descriptions

FILES = {repair.REPAIR_FILE, f"{UNITS}/{repair.SOCKET}", f"{UNITS}/{repair.SERVICE}"}


@pytest.fixture
def machine(tmp_path, monkeypatch):
    return new_node(tmp_path, monkeypatch)


def is_on(machine):
    """Return the agent's setting, after checking that the root units match it."""
    allowed = load(machine.path(AGENT_TOML)).tailscale.repair
    assert (repair.SOCKET in machine.active, machine.path(f"{UNITS}/{repair.SERVICE}").exists()) == (allowed, allowed)
    return allowed


@pytest.mark.parametrize("yes", [False, True])
def test_new_node_without_a_terminal_needs_yes_and_later_runs_keep_the_choice(machine, yes):
    settings = machine.read(AGENT_TOML)
    set_up(yes=yes)
    assert is_on(machine) == yes
    set_up(yes=not yes)
    assert is_on(machine) == yes
    assert machine.path(repair.ANSWER_FILE).exists() != yes
    assert machine.read(AGENT_TOML) == settings, "release 0.6 must still accept the settings"


def test_node_that_only_monitors_is_not_asked_but_can_turn_it_on(machine):
    tables = monitoring.without_failover(tomllib.loads(machine.read(AGENT_TOML)))
    tables["peers"] = [{"name": peer["name"], "addresses": peer["addresses"]} for peer in tables["peers"]]
    machine.put(AGENT_TOML, toml_text.dumps(tables))
    set_up(yes=True)
    assert not is_on(machine)
    set_up(repair_tailscale=True)
    assert is_on(machine)


def test_option_overrides_yes_on_a_new_node(machine):
    set_up(yes=True, repair_tailscale=False)
    assert "vagus-agent" in machine.active
    assert not is_on(machine)


def test_turning_it_on_and_off_only_reloads_the_agent_and_never_calls_tailscale(machine, monkeypatch):
    set_up()
    before, call = machine.files(), machine.call
    monkeypatch.setattr(machine, "call", lambda *argv: pytest.fail("hangs") if argv[0] == "tailscale" else call(*argv))
    machine.commands.clear()
    set_up(repair_tailscale=True, check=True)
    assert machine.files() == before
    for _ in range(2):
        set_up(repair_tailscale=True)
        assert machine.commands == [f"systemctl enable --quiet --now {repair.SOCKET}", "systemctl reload vagus-agent"]
    assert machine.files().keys() - before.keys() == FILES
    set_up(repair_tailscale=False)
    assert (is_on(machine), machine.files()) == (False, before)
    assert machine.commands[-1] == "systemctl reload vagus-agent"


@pytest.mark.parametrize("written", [False, True])
def test_key_in_the_settings_decides_until_the_option_replaces_it(machine, written):
    settings = machine.read(AGENT_TOML) + "# mine\n"
    machine.put(AGENT_TOML, toml_text.set_values(settings, "tailscale", {"repair": written}))
    set_up(yes=True)
    assert is_on(machine) == written
    set_up(repair_tailscale=not written)
    assert (is_on(machine), machine.read(AGENT_TOML)) == (not written, settings)


def test_option_changes_nothing_without_tailscale_or_under_ansible(machine):
    machine.put(AGENT_TOML, host_plan(vagus_tailscale=False)["node"]["toml"])
    set_up(yes=True)
    before = machine.files()
    assert not FILES & before.keys()
    with pytest.raises(InstallError, match=r"has no \[tailscale\] table"):
        set_up(repair_tailscale=True)
    with record.edit(machine) as installed:
        installed.ansible = ["vagus-agent"]
    with pytest.raises(InstallError, match="vagus_repair_tailscale"):
        set_up(repair_tailscale=True)
    assert machine.files() == before


def test_uninstalling_removes_the_choice_the_units_and_their_state(machine):
    set_up(yes=True)
    machine.put(f"{repair.STATE_DIR}/attempts", "")
    remove.remove(InstallRun(machine), ["node"], remove_shared=False)
    assert not FILES & machine.files().keys()
    assert (machine.path(repair.STATE_DIR).exists(), machine.active) == (False, set())


def test_installer_does_not_wait_for_a_tailscaled_that_hangs(tmp_path, monkeypatch):
    (tmp_path / "tailscale").write_text("#!/bin/sh\nexec sleep 600\n")
    (tmp_path / "tailscale").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:/usr/bin:/bin")
    monkeypatch.setattr("vagus_install.system._TAILSCALE_TIMEOUT_S", 0.1)
    assert "timed out" in LocalSystem().call("tailscale", "status").stderr
    assert survey.tailscale(LocalSystem()) is None


def test_ansible_variable_sets_the_choice_and_a_second_run_changes_nothing(machine, tmp_path):
    for choice, expected in ((False, False), (None, False), (True, True), (None, True), (False, False)):
        planned = host_plan(vagus_repair_tailscale=choice) | {"release_dir": release_dir(tmp_path)}
        task = descriptions.build_task(planned, "node", "present", restart=False, reloads=False, check=False)
        for run in (InstallRun(machine, force=True), repeated := InstallRun(machine, force=True)):
            playbook.run_task(run, json.loads(json.dumps(task)))
        assert (is_on(machine), repeated.changes) == (expected, [])
        assert machine.path(repair.ANSWER_FILE).exists()


@pytest.mark.parametrize(
    ("typed", "expected"),
    [(b"\n", True), (b"Yes\n", True), (b"n\n", False), (b"\x04", False), (b"", False)],
    ids=["Enter", "yes", "no", "end of input", "no answer"],
)
def test_offer_at_a_terminal_needs_an_answer_and_does_not_wait_forever(monkeypatch, typed, expected):
    keyboard, terminal = pty.openpty()
    os.write(keyboard, typed)
    with open(keyboard), open(terminal, "w") as screen, open(os.dup(terminal)) as tty, monkeypatch.context() as patch:
        patch.setattr(sys, "stdout", screen)
        patch.setattr(consent, "open", lambda _, **__: tty, raising=False)
        if not typed:
            patch.setattr(consent, "_OFFER_TIMEOUT_S", 0.01)
        assert consent.make_offer(yes=False)("Restart?") == expected
