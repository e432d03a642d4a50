"""Checks that playbooks and roles pass ansible-lint's production profile, and report errors in an inventory."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from support import wording

PLAYBOOKS = Path(__file__).parents[2] / "ansible"
BIN = Path(sys.executable).parent


def run_ansible(*argv: str, home: Path) -> str:
    """Run an Ansible program, and return its exit status and output as text."""
    path = f"{BIN}:{os.environ['PATH']}"
    env = {**os.environ, "PATH": path, "ANSIBLE_HOME": str(home), "XDG_CACHE_HOME": str(home), "NO_COLOR": "1"}
    result = subprocess.run(argv, check=False, cwd=PLAYBOOKS, env=env, capture_output=True, text=True)
    return f"exit {result.returncode}\n{result.stdout}{result.stderr}"


def failure_output(*argv: str, home: Path) -> str:
    """Run an Ansible program, and return its output if it failed, or "" if it succeeded."""
    output = run_ansible(*argv, home=home)
    return "" if output.startswith("exit 0\n") else output


def test_playbooks_and_roles_pass_ansible_lint(tmp_path: Path) -> None:
    assert failure_output(str(BIN / "ansible-lint"), "--offline", "-q", "--nocolor", home=tmp_path) == ""


def test_all_playbooks_parse_with_the_example_inventory(tmp_path: Path) -> None:
    playbooks = sorted(path.name for path in PLAYBOOKS.glob("*.yml") if path.name != "variables.yml")
    argv = ["--syntax-check", "-i", "inventory.example", *playbooks]
    assert failure_output(str(BIN / "ansible-playbook"), *argv, home=tmp_path) == ""


def check_inventory(inventory: Path, home: Path, *extra: str) -> str:
    argv = [str(BIN / "ansible"), "-i", str(inventory), "vps", "-m", "vagus_fleet", "-a", "do=check"]
    return run_ansible(*argv, "-e", f"vagus_release_dir={home}/vagus-0.1.0", *extra, home=home)


def test_inventory_check_reports_invalid_and_misplaced_variables(tmp_path: Path) -> None:
    """The inventory is checked by an Ansible plugin that runs at the start of every playbook and contacts no host."""
    inventory = tmp_path / "inventory"
    shutil.copytree(PLAYBOOKS / "inventory.example", inventory)
    output = check_inventory(inventory, tmp_path)
    assert f"1 problem; {wording.NOTHING_CHANGED}" in output
    assert f"vagus_release_dir: {wording.NO_RELEASE}" in output

    given = {"vagus_rollout_batches": ["1"], "vagus_backup_port": "wireguard"}
    (inventory / "group_vars/all.yml").write_text(
        (inventory / "group_vars/all.yml").read_text() + "".join(f"{name}: {value}\n" for name, value in given.items())
    )
    output = check_inventory(inventory, tmp_path)
    assert re.search("vps: vagus_backup_port: [^:]* 'wireguard'", output)
    assert "vagus_rollout_batches: has no effect in the inventory: pass it on the command line with -e" in output

    extra = ("-e", '{"vagus_rollout_batches": ["0"], "vagus_backup_port": 51820}')
    output = check_inventory(inventory, tmp_path, *extra)
    assert "vagus_rollout_batches: '0' is neither a number of nodes" in output
    assert "has no effect" not in output


@pytest.mark.parametrize(
    ("playbook", "extra"),
    [("drill.yml", "vagus_drill_piar=austin--tokyo"), ("uninstall.yml", "vagus_uninstall=home vagus_drill_piar=x")],
)
def test_drill_and_uninstall_playbooks_report_a_misspelled_variable(playbook: str, extra: str, tmp_path: Path) -> None:
    """If the typo went unnoticed, drill.yml would rehearse a failover of the whole fleet instead of one pair.

    uninstall.yml must show the message too, although it hides the output of tasks that handle secrets.
    """
    output = run_ansible(str(BIN / "ansible-playbook"), "-i", "inventory.example", playbook, "-e", extra, home=tmp_path)
    assert f"vagus_drill_piar: {wording.UNKNOWN_VARIABLE}; {wording.SUGGESTION} vagus_drill_pair?" in output
    assert "has been hidden" not in output


def test_uninstall_reports_a_secrets_file_that_other_users_can_read(tmp_path: Path) -> None:
    inventory = tmp_path / "inventory"
    shutil.copytree(PLAYBOOKS / "inventory.example", inventory)
    (inventory / "vagus-secrets.yml").write_text("fleet_key: x\n")
    (inventory / "vagus-secrets.yml").chmod(0o644)
    argv = [str(BIN / "ansible-playbook"), "-i", str(inventory), "uninstall.yml", "-e", "vagus_uninstall=home"]
    output = run_ansible(*argv, home=tmp_path)
    assert "vagus-secrets.yml: mode 0644 is too open for secrets: chmod 600" in output
