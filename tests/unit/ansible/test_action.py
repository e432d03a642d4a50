"""Tests inventories as Ansible's own loader reads them: the shipped example and the variations that users write."""

from __future__ import annotations

import os
import runpy
import shutil
import subprocess
import sys
import textwrap
import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest
import yaml
from ansible.errors import AnsibleActionFail
from ansible.parsing.vault import VaultLib, VaultSecret

from support import wording
from unit.ansible.ansible_harness import AnsibleHarness
from unit.ansible.inventory_samples import EXAMPLE, REPOSITORY

pytestmark = pytest.mark.slow


def edited_inventory(tmp_path: Path, old: str, new: str) -> Path:
    """Copy the example inventory, replace `old` with `new` in its hosts.yml, and return the copy's path."""
    inventory = shutil.copytree(EXAMPLE, tmp_path / "inventory")
    hosts = inventory / "hosts.yml"
    assert old in hosts.read_text()
    hosts.write_text(hosts.read_text().replace(old, new))
    return inventory


def action_problems(control: AnsibleHarness, operation: str = "read", **options: Any) -> list[str]:
    try:
        control.run_action(operation, **options)
    except AnsibleActionFail as error:
        return str(error).split("\n  - ")[1:]
    return []


def agent_settings(inventory: Path, host: str) -> Mapping[str, Any]:
    return tomllib.loads(AnsibleHarness(inventory).plan(host)["node"]["toml"])


def test_secrets_are_generated_once_for_the_example_inventory(tmp_path: Path) -> None:
    inventory = shutil.copytree(EXAMPLE, tmp_path / "inventory")
    result = AnsibleHarness(inventory).run_action("secrets")
    assert result["changed"]
    stored = yaml.safe_load(Path(result["file"]).read_text())
    assert set(stored["wireguard"]) == {"tokyo", "austin", "berlin", "vps"}
    assert not AnsibleHarness(inventory).run_action("secrets")["changed"]


def test_keys_can_be_rotated_with_the_example_inventory(tmp_path: Path) -> None:
    control = AnsibleHarness(shutil.copytree(EXAMPLE, tmp_path / "inventory"))
    for host in ("tokyo", "austin", "berlin", "vps"):
        assert control.plan(host)["node"]["name"] == host
    file = Path(control.run_action("stage")["file"])
    staged = yaml.safe_load(file.read_text())["next"]
    control.run_action("promote", ["passwords", "fleet_key"])
    stored = yaml.safe_load(file.read_text())
    assert stored["fleet_key"] == staged["fleet_key"]
    assert "next" not in stored


# --- YAML pitfalls ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("text", ["0123", "12:30", "no", "off", "2026-12-18", "1e3", "1.10", "7", "0x1F", "Küche / 1."])
def test_site_name_stays_text_even_if_yaml_would_read_it_as_a_number_or_boolean(text: str, tmp_path: Path) -> None:
    assert (
        agent_settings(edited_inventory(tmp_path, "vagus_site: Austin", f"vagus_site: {text}"), "austin")["site"]
        == text
    )


def test_node_names_are_available_from_an_invalid_inventory(tmp_path: Path) -> None:
    """A rollback needs the node names and must work even if the inventory has errors."""
    control = AnsibleHarness(
        edited_inventory(tmp_path, "vagus_site: Austin", "vagus_node_name: 0123\n      vagus_colour: red")
    )
    assert action_problems(control)
    assert control.run_action("names")["names"] == {
        "tokyo": "tokyo",
        "austin": "0123",
        "berlin": "berlin",
        "vps": "vps",
    }


def test_null_variable_is_treated_as_unset(tmp_path: Path) -> None:
    assert agent_settings(edited_inventory(tmp_path, "vagus_site: Austin", "vagus_site: null"), "austin")["site"] == ""


def test_ambiguous_yaml_number_is_refused_with_quoting_hint(tmp_path: Path) -> None:
    inventory = edited_inventory(tmp_path, "vagus_site: Austin", "vagus_site: 0123")
    (inventory / "host_vars").mkdir()
    (inventory / "host_vars/tokyo.yml").write_text("vagus_site: 83\n")
    errors = action_problems(AnsibleHarness(inventory))
    assert errors == [
        'tokyo: vagus_site: must be text, but was read as 83 of 0123 or 83: put it in quotes, such as "0123" (on '
        "austin too)"
    ]


def test_agent_settings_are_converted_to_the_types_the_agent_expects(tmp_path: Path) -> None:
    settings = """vagus_agent_settings:
        reflex: off
        automatic: "yes"
        log_level: info
        mqtt: {protocol: 5, username: 0123}
        probe: {port: "5181", burst: 6, timeout_cap_s: 1}
        etcd:
        report: {mounts: /, processes: [etcd, 010]}
      vagus_site: Austin"""
    config = agent_settings(edited_inventory(tmp_path, "vagus_site: Austin", settings), "austin")
    assert config["reflex"] == "off"
    assert config["automatic"] is True
    assert config["mqtt"]["protocol"] == "5"
    assert config["mqtt"]["username"] == "0123"
    assert config["probe"]["port"] == 5181
    assert config["report"] == {"mounts": ["/"], "processes": ["etcd", "010"]}
    assert "etcd" not in config


# --- Other inventory formats -----------------------------------------------------------------------------------------

INI_INVENTORY = """\
[master]
192.0.2.185 vagus_service_addresses='["10.99.0.1"]' vagus_backup_addresses=10.88.0.1 vagus_broker_port=8884

[node]
192.0.2.180 vagus_service_addresses=10.99.0.2,fd99::2 vagus_backup_addresses=10.88.0.2 vagus_site=1.10
deskpi2.local vagus_service_addresses=10.99.0.3 vagus_backup_addresses=10.88.0.3 vagus_site=007 vagus_tailscale=no

[cluster:children]
master
node

[vagus_nodes:children]
cluster
[vagus_brokers:children]
master
[vagus_controllers:children]
master

[cluster:vars]
vagus_fleet=home
vagus_release_dir=../dist/vagus-0.1.0
vagus_backup_networks=[10.88.0.0/24]
vagus_backup_endpoint={{ inventory_hostname }}
vagus_agent_settings={probe: {burst: 6}, reflex: off, log_level: debug}
vagus_controller_settings={"failover": {"mode": "recommend", "adopt_reflex": false}}
"""


def test_inventory_in_ini_format_is_accepted(tmp_path: Path) -> None:
    """The inventory has child groups. Its host names include IP addresses and names with a dot (`deskpi2.local`)."""
    inventory = tmp_path / "hosts"
    inventory.write_text(INI_INVENTORY)
    assert action_problems(AnsibleHarness(inventory)) == []
    config = agent_settings(inventory, "192.0.2.180")
    assert config["node"] == "192.0.2.180"
    assert config["site"] == "1.10"
    assert config["addresses"] == ["10.99.0.2", "fd99::2"]
    assert (config["probe"]["burst"], config["reflex"], config["log_level"]) == (6, "off", "debug")
    assert config["mqtt"]["brokers"][0] == {
        "host": "10.88.0.1",
        "port": 8884,
        "tls": True,
        "peer": "192.0.2.185",
        "path": "backup",
    }
    assert agent_settings(inventory, "deskpi2.local")["site"] == "007"
    assert "tailscale" not in agent_settings(inventory, "deskpi2.local")
    controller = tomllib.loads(AnsibleHarness(inventory).plan("192.0.2.185")["controller"]["toml"])
    assert controller["name"] == "192.0.2.185-controller"
    assert controller["failover"] == {"mode": "recommend", "adopt_reflex": False}


def test_inventory_errors_of_different_kinds_are_reported_together(tmp_path: Path) -> None:
    """Covers wrong types, an invalid name, an unknown setting, a broken template and an address clash."""
    inventory = tmp_path / "hosts.yml"
    hosts = yaml.safe_load((EXAMPLE / "hosts.yml").read_text())
    nodes = hosts["vagus_nodes"]["hosts"]
    nodes["Tokyo_1"] = nodes.pop("tokyo") | {"vagus_backup_port": "wireguard", "vagus_agent_settings": {"prob": {}}}
    nodes["austin"] |= {"vagus_service_addresses": {"a": 1}, "vagus_site": "{{ city }}"}
    nodes["berlin"]["vagus_backup_addresses"] = ["10.88.0.4"]
    nodes["vps"]["vagus_tailscale"] = "perhaps"
    del hosts["vagus_controllers"]
    inventory.write_text(yaml.safe_dump(hosts))
    (tmp_path / "group_vars").mkdir()
    shutil.copy(EXAMPLE / "group_vars/all.yml", tmp_path / "group_vars/all.yml")
    errors = action_problems(AnsibleHarness(inventory), "check")
    for start in (
        "inventory: the group vagus_controllers is empty: it needs at least one host",
        "Tokyo_1: vagus_backup_port: must be a whole number, not 'wireguard'",
        "Tokyo_1: its name in the inventory: 'Tokyo_1' is not a valid node name: use 1 to 63 characters from a-z",
        "Tokyo_1: agent.toml: prob: unknown key: did you mean probe?",
        "austin: vagus_service_addresses: must be a list [ … ], not {'a': 1}",
        "austin: vagus_site: ",
        "vps: vagus_tailscale: must be true or false, not 'perhaps'",
        "berlin: vagus_backup_addresses: 10.88.0.4 is already used by vps",
        f"vagus_release_dir: {wording.NO_RELEASE}",
    ):
        assert [problem for problem in errors if problem.startswith(start)], (start, errors)
    assert any(problem.endswith("use vagus_node_name: tokyo_1") for problem in errors)
    assert len(errors) == 9


def test_vault_encrypted_variable_is_decrypted_and_used(tmp_path: Path) -> None:
    password = tmp_path / "password"
    password.write_text("correct")
    vaulted = VaultLib([("default", VaultSecret(b"correct"))]).encrypt("Austin, Texas").decode()
    settings = "vagus_agent_settings:\n        site: !vault |\n" + textwrap.indent(vaulted, " " * 10)
    inventory = edited_inventory(tmp_path, "vagus_site: Austin", settings)
    [problem] = action_problems(AnsibleHarness(inventory))
    assert problem.startswith("austin: vagus_agent_settings: ")

    # Run the real `ansible` command, because the test harness cannot unlock the vault.
    ansible = [
        str(Path(sys.executable).with_name("ansible")),
        "-i",
        str(inventory),
        "--vault-password-file",
        str(password),
    ]
    env = {**os.environ, "ANSIBLE_HOME": str(tmp_path), "ANSIBLE_NOCOLOR": "1"}
    result = subprocess.run(
        [*ansible, "austin", "-m", "vagus_fleet", "-a", "do=plan"],
        check=True,
        cwd=REPOSITORY / "ansible",
        env=env,
        capture_output=True,
        text=True,
    )
    # From ansible-core 2.22 on, the output hides each value that came from a vault.
    assert 'site = "Austin, Texas"' in result.stdout.replace("$REDACTED$", "Austin, Texas")


# --- Location of the secrets file ------------------------------------------------------------------------------------


@pytest.mark.parametrize("source", ["", "hosts.yml"])
def test_secrets_file_is_ignored_by_inventory_loader_and_git(source: str, tmp_path: Path) -> None:
    inventory = shutil.copytree(EXAMPLE, tmp_path / "inventory")
    before = AnsibleHarness(inventory / source).inventory.groups
    file = Path(AnsibleHarness(inventory / source).run_action("secrets")["file"])
    assert file == inventory / ".vagus/secrets.yml"
    assert (file.stat().st_mode & 0o777, file.parent.stat().st_mode & 0o777) == (0o600, 0o700)
    assert AnsibleHarness(inventory / source).inventory.groups.keys() == before.keys()
    subprocess.run(["git", "init", "-q", inventory], check=True)
    subprocess.run(["git", "-C", inventory, "add", "-A"], check=True)
    added = subprocess.run(["git", "-C", inventory, "ls-files"], check=True, capture_output=True, text=True).stdout
    assert added.split() == ["group_vars/all.yml", "hosts.yml"]


def test_secrets_file_from_release_0_1_stays_in_place(tmp_path: Path) -> None:
    inventory = shutil.copytree(EXAMPLE, tmp_path / "inventory")
    new = Path(AnsibleHarness(inventory).run_action("secrets")["file"])
    old = new.rename(inventory / "vagus-secrets.yml")
    stored = old.read_bytes()
    result = AnsibleHarness(inventory).run_action("secrets")
    assert (result["file"], result["changed"], old.read_bytes()) == (str(old), False, stored)

    shutil.copy(old, new)
    with pytest.raises(AnsibleActionFail, match="both contain secrets"):
        AnsibleHarness(inventory).run_action("plans")


def test_secrets_file_may_be_at_a_custom_path_or_behind_a_symlink(tmp_path: Path) -> None:
    inventory = shutil.copytree(EXAMPLE, tmp_path / "inventory")
    extra = ['{"vagus_secrets_file": "../private/home.yml"}']
    assert (
        Path(AnsibleHarness(inventory, extra=extra).run_action("secrets")["file"]).resolve()
        == tmp_path / "private/home.yml"
    )
    link = inventory / "vagus-secrets.yml"
    link.symlink_to("../private/home.yml")
    AnsibleHarness(inventory).run_action("stage")
    assert link.is_symlink()
    assert "next:" in (tmp_path / "private/home.yml").read_text()


def test_check_mode_writes_no_secrets_file(tmp_path: Path) -> None:
    inventory = shutil.copytree(EXAMPLE, tmp_path / "inventory")
    assert AnsibleHarness(inventory, check=True).run_action("secrets")["changed"]
    assert sorted(path.name for path in inventory.iterdir()) == ["group_vars", "hosts.yml"]


# --- Inventories that Ansible cannot parse ---------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("name", "old", "new"),
    [
        pytest.param("hosts.yml", "    berlin:\n", "    0123:\n", id="numeric host name"),
        pytest.param("hosts", "[node]\n", "[node]\npi7 vagus_site Garage\n", id="a variable without ="),
    ],
)
def test_partly_parsed_inventory_is_refused(name: str, old: str, new: str, tmp_path: Path) -> None:
    """Ansible would only warn and skip the hosts after the error, so the other nodes would lose those peers."""
    text = INI_INVENTORY if name == "hosts" else (EXAMPLE / name).read_text()
    assert old in text
    (tmp_path / name).write_text(text.replace(old, new))
    (tmp_path / "other.yml").write_text("vagus_nodes: {hosts: {pi8: {}}}\n")
    errors = "\n".join(action_problems(AnsibleHarness(tmp_path)))
    assert f"{tmp_path / name}: Ansible cannot parse all of it, and would skip hosts" in errors
    assert "other.yml" not in errors


@pytest.mark.parametrize("given", ["1,50%", "[1, 50%]", ["1", "50%"], [1, "50%"]])
def test_rollout_batches_may_be_given_as_a_string_or_a_list(given: Any) -> None:
    """Ansible passes `-e vagus_rollout_batches=1,50%` as a single string."""
    filters = runpy.run_path(str(REPOSITORY / "ansible/plugins/filter/vagus.py"))["FilterModule"]().filters()
    assert filters["vagus_batches"](given) == ["1", "50%"]


def test_error_about_an_unreachable_host_points_out_a_misspelled_variable(tmp_path: Path) -> None:
    inventory = edited_inventory(tmp_path, "ansible_host: austin.example.org", "ansible-host: austin.example.org")
    control = AnsibleHarness(inventory)
    host_result = {
        "unreachable": True,
        "msg": "Task failed: Failed to connect to the host via ssh: no such name: austin",
    }
    errors = action_problems(control, "check", registered={"austin": {"_vagus_common_facts": host_result}})
    [error] = [problem for problem in errors if problem.startswith("austin: cannot be reached")]
    assert (
        f"reached: no such name: austin; ansible-host has no effect: write ansible_host. {wording.BRING_BACK}" in error
    )
