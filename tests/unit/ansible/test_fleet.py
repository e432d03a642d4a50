"""Tests the checks that run before a playbook changes anything. Each error must name its host and variable."""

from __future__ import annotations

import base64
import json
import os
import re
import subprocess
import sys
import tomllib
from typing import Any

import msgspec
import pytest
import yaml
from hypothesis import given, settings
from hypothesis import strategies as st

from support import wording
from support.seed_share import examples
from unit.ansible.inventory_samples import DECLARED_VARIABLES, REPOSITORY, load_example, read_fleet, valid_fleet
from vagus_agent.base.settings.loader import load
from vagus_controller.ctl.nodes import as_inventory
from vagus_controller.joining.registry import Registry, RegistryEntry
from vagus_controller.models.views import AddedView
from vagus_install import mosquitto
from vagus_inventory import hosts, joined, plan, secrets
from vagus_inventory import settings as inventory_settings
from vagus_protocol.signing import broker_password
from vagus_protocol.topics import is_name
from wheelhouse import PLATFORMS, PYTHONS


def test_example_inventory_is_valid() -> None:
    fleet = valid_fleet()
    assert [node.name for node in fleet.nodes] == ["vps", "tokyo", "austin", "berlin"]
    assert inventory_settings.validate(fleet) == []


@pytest.mark.parametrize(
    ("variables", "expected"),
    [
        ({}, None),
        ({"vagus_copies": True, "vagus_copies_always_ports": [], "vagus_copies_always_etcd": False}, None),
        ({"vagus_copies": "no"}, {"enabled": False}),
        ({"vagus_copies_always_ports": "53, 5432"}, {"always_ports": [53, 5432]}),
        (
            {"vagus_copies_always_etcd": True, "vagus_agent_settings": {"copies": {"always_ports": [53]}}},
            {"always_etcd": True, "always_ports": [53]},
        ),
    ],
)
def test_copies_table_has_only_the_settings_that_the_user_changed(
    variables: dict[str, Any], expected: dict[str, Any] | None
) -> None:
    fleet = valid_fleet({"vps": variables})
    assert inventory_settings.agent_settings(fleet, fleet.nodes[0]).get("copies") == expected
    assert inventory_settings.validate(fleet) == []


def test_inventory_that_always_copies_the_probe_port_is_rejected() -> None:
    [error] = inventory_settings.validate(valid_fleet({"tokyo": {"vagus_copies_always_ports": [5180]}}))
    assert error.startswith("tokyo: agent.toml: copies.always_ports: 5180 is probe.port")


# --- Invalid input: errors name the host, the variable and the problem -----------------------------------------------


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        pytest.param(
            {"austin": {"vagus_service_addresses": ["10.99.0.1"]}},
            "austin: vagus_service_addresses: 10.99.0.1/32 is in vagus_service_addresses of tokyo too",
            id="duplicate service addresses",
        ),
        pytest.param(
            {"tokyo": {"vagus_prefixes": ["192.168.30.128/25"]}},
            "tokyo: vagus_prefixes: 192.168.30.128/25 overlaps 192.168.30.0/24, which is in vagus_prefixes of berlin",
            id="overlapping prefixes",
        ),
        pytest.param(
            {"tokyo": {"vagus_prefixes": ["10.99.0.0/24"]}},
            "austin: vagus_service_addresses: 10.99.0.2/32 overlaps 10.99.0.0/24, which is in vagus_prefixes of tokyo",
            id="a service address in another node's prefix",
        ),
        pytest.param(
            {"tokyo": {"vagus_prefixes": ["10.88.0.0/25"]}},
            "tokyo: vagus_prefixes: 10.88.0.0/25 overlaps 10.88.0.0/24 of vagus_backup_networks",
            id="a prefix in the backup's own network",
        ),
        pytest.param(
            {"tokyo": {"vagus_backup_addresses": None}},
            "tokyo: vagus_backup_addresses: is missing",
            id="a node without backup address",
        ),
        pytest.param(
            {"tokyo": {"vagus_backup_addresses": []}},
            "tokyo: vagus_backup_addresses: is empty: a node needs an address in the backup network",
            id="an empty backup address",
        ),
        pytest.param(
            {"tokyo": {"vagus_backup_addresses": ["10.77.0.1"]}},
            "tokyo: vagus_backup_addresses: 10.77.0.1 is outside vagus_backup_networks (10.88.0.0/24, fd88::/64)",
            id="backup address outside the backup networks",
        ),
        pytest.param(
            {"tokyo": {"vagus_backup_addresses": ["10.88.0.2"]}},
            "austin: vagus_backup_addresses: 10.88.0.2 is already used by tokyo",
            id="duplicate backup addresses",
        ),
        pytest.param(
            {"tokyo": {"vagus_node_name": "Tokyo/1"}},
            "tokyo: vagus_node_name: 'Tokyo/1' is not a valid node name: use 1 to 63 characters from a-z",
            id="node name invalid in MQTT topics",
        ),
        pytest.param(
            {"tokyo": {"vagus_node_name": "to#kyo+"}}, "tokyo: vagus_node_name: 'to#kyo+' is not", id="wildcards"
        ),
        pytest.param(
            {"tokyo": {"vagus_node_name": "controller"}},
            "tokyo: vagus_node_name: 'controller' is a reserved broker username",
            id="reserved node name",
        ),
        pytest.param(
            {"tokyo": {"vagus_node_name": "austin"}},
            "austin: its name in the inventory: 'austin' is already used by tokyo",
            id="duplicate node names",
        ),
        pytest.param(
            {"vps": {"vagus_controller_name": "tokyo"}},
            "vps: vagus_controller_name: 'tokyo' is already used by tokyo",
            id="controller named like a node",
        ),
        pytest.param(
            {"tokyo": {"vagus_backup_interface": "wireguard-backup-0"}},
            "tokyo: vagus_backup_interface: 'wireguard-backup-0' is not a valid interface name",
            id="interface name too long",
        ),
        pytest.param(
            {"tokyo": {"vagus_service_adresses": ["10.99.0.1"]}},
            "tokyo: vagus_service_adresses: unknown variable; did you mean vagus_service_addresses?",
            id="unknown variables",
        ),
        pytest.param(
            {"tokyo": {"vagus_service_addresses": {"a": "10.99.0.1"}}},
            "tokyo: vagus_service_addresses: must be a list [ … ], not {'a': '10.99.0.1'}",
            id="mapping instead of a list",
        ),
        pytest.param(
            {"tokyo": {"vagus_service_addresses": ["10.99.0.1/32"]}},
            "tokyo: vagus_service_addresses: '10.99.0.1/32' is not an IP address",
            id="network instead of an address",
        ),
        pytest.param(
            {"tokyo": {"vagus_tailscale": "perhaps"}},
            "tokyo: vagus_tailscale: must be true or false, not 'perhaps'",
            id="neither true nor false",
        ),
        pytest.param(
            {"tokyo": {"vagus_copies_always_ports": [53, "etcd"]}},
            "tokyo: vagus_copies_always_ports: must contain only whole numbers, not [53, 'etcd']",
            id="a name instead of a port",
        ),
        pytest.param(
            {"tokyo": {"vagus_copies_always_ports": [70000]}},
            "tokyo: vagus_copies_always_ports: 70000 is not a valid port",
            id="a port out of range",
        ),
        pytest.param(
            {"vps": {"vagus_backup_endpoint": None}},
            "inventory: vagus_backup_endpoint: no node has one, so the nodes cannot find each other. Set it on",
            id="no reachable node",
        ),
        pytest.param(
            {"vps": {"vagus_backup_relay": False}},
            "vps: vagus_backup_relay: is false on every node with an endpoint, but tokyo and austin have none",
            id="no relay",
        ),
        pytest.param(
            {"tokyo": {"vagus_backup_addresses": ["fd88::1"]}},
            "tokyo: vagus_backup_addresses: has no IPv4 address, which relaying",
            id="behind NAT without an IPv4 backup address",
        ),
        pytest.param(
            {"tokyo": {"vagus_backup_lan_addresses": ["192.168.1.0/24"]}},
            "tokyo: vagus_backup_lan_addresses: '192.168.1.0/24' is not an IP address",
            id="network instead of a LAN address",
        ),
        pytest.param(
            {"austin": {"vagus_backup_endpoint": "austin.example.org:51820"}},
            "austin: vagus_backup_endpoint: 'austin.example.org:51820' must be an address or a name, without a port",
            id="an endpoint with its port",
        ),
        pytest.param(
            {"austin": {"vagus_backup_endpoint": "100.64.0.2"}},
            "austin: vagus_backup_endpoint: 100.64.0.2 is in 100.64.0.0/10 of vagus_overlay_networks, so the backup",
            id="endpoint in the overlay network",
        ),
        pytest.param(
            {"austin": {"vagus_backup_endpoint": "fd88::2"}},
            "austin: vagus_backup_endpoint: fd88::2 is in fd88::/64 of vagus_backup_networks, so",
            id="endpoint in the backup network",
        ),
        pytest.param(
            {"tokyo": {"vagus_rollout_batches": ["1", "0"]}},
            "tokyo: vagus_rollout_batches: '0' is neither a number of nodes, such as 3, nor a percentage, such as 50%",
            id="batch size zero",
        ),
        pytest.param(
            {"tokyo": {"vagus_rollout_batches": ["1", "few"]}},
            "tokyo: vagus_rollout_batches: 'few' is neither a number of nodes",
            id="batch size not a number",
        ),
        pytest.param(
            {"tokyo": {"vagus_rollout_batches": ["101%"]}},
            "tokyo: vagus_rollout_batches: '101%' is neither a number of nodes",
            id="batch size above 100 percent",
        ),
        pytest.param(
            {"tokyo": {"vagus_rollout_batches": []}},
            "tokyo: vagus_rollout_batches: is empty: all nodes would be upgraded at once, without a canary",
            id="no batches",
        ),
        pytest.param(
            {"tokyo": {"vagus_rollout_steady_s": -1}},
            "tokyo: vagus_rollout_steady_s: -1 is not a valid duration: expected seconds, 0 or more",
            id="negative duration",
        ),
        pytest.param(
            {"austin": {"vagus_backup_manage": False}},
            "vps: vagus_backup_manage: is true here but false on austin",
            id="backup managed on only some nodes",
        ),
        pytest.param(
            {"vps": {"vagus_broker_certificate_file": "cert.pem"}},
            "vps: vagus_broker_key_file, vagus_broker_ca_file: missing; set certificate, key and ca together",
            id="a certificate without its key",
        ),
        pytest.param(
            {"tokyo": {"vagus_fleet": "away"}},
            "tokyo: vagus_fleet: differs between hosts; set it in group_vars/all",
            id="two fleets",
        ),
        pytest.param(
            {"vps": {"vagus_broker_port": "mqtt"}},
            "vps: vagus_broker_port: must be a whole number, not 'mqtt'",
            id="port",
        ),
    ],
)  # fmt: skip
def test_inventory_error_names_host_and_variable(changes: dict[str, dict[str, Any]], expected: str) -> None:
    _, problems = read_fleet(changes)
    assert any(problem.startswith(expected) for problem in problems), problems


def test_all_inventory_errors_are_reported_at_once() -> None:
    tokyo = {"vagus_backup_addresses": None, "vagus_prefixes": "x"}
    _, problems = read_fleet({"tokyo": tokyo, "berlin": {"vagus_sites": "B"}})
    assert sorted(problem.split(": ")[:2] for problem in problems) == [
        ["berlin", "vagus_sites"],
        ["tokyo", "vagus_backup_addresses"],
        ["tokyo", "vagus_prefixes"],
    ]


@pytest.mark.parametrize("group", ["vagus_brokers", "vagus_controllers", "vagus_nodes"])
def test_empty_inventory_group_is_reported(group: str) -> None:
    assert f"inventory: the group {group} is empty: it needs at least one host" in read_fleet(**{group: []})[1]


def test_inventory_with_two_brokers_is_reported() -> None:
    _, problems = read_fleet(vagus_brokers=["vps", "austin"])
    assert any("the group vagus_brokers has vps, austin" in problem for problem in problems)


def test_broker_without_addresses_is_reported() -> None:
    _, problems = read_fleet({"broker": {"vagus_broker_addresses": []}}, vagus_brokers=["broker"])
    assert any(problem.startswith("broker: vagus_broker_addresses: is empty") for problem in problems)


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({"probe": {"burts": 5}}, "tokyo: agent.toml: probe.burts: unknown key: did you mean burst?"),
        ({"steering": {"priority": 5250}}, "tokyo: agent.toml: steering.priority: must not be in 5200-5299"),
        ({"automatic": "perhaps"}, 'tokyo: agent.toml: automatic: must be true or false, not "perhaps"'),
    ],
)
def test_preflight_validates_agent_settings_with_the_agent_parser(settings: dict[str, Any], expected: str) -> None:
    problems = inventory_settings.validate(valid_fleet({"tokyo": {"vagus_agent_settings": settings}}))
    assert len(problems) == 1
    assert problems[0].startswith(expected)


def test_preflight_validates_controller_settings_with_the_controller_parser() -> None:
    problems = inventory_settings.validate(
        valid_fleet({"vps": {"vagus_controller_settings": {"failover": {"mode": "manual"}}}})
    )
    assert problems == ['vps: controller.toml: failover.mode: must be one of "auto", "recommend", not "manual"']


def test_inventory_can_hold_checks() -> None:
    checks = [{"name": "Mum's NAS", "target": "nas.lan:445", "node": "tokyo"}, {"name": "Local", "target": "[::1]:22"}]
    [problem] = inventory_settings.validate(valid_fleet({"vps": {"vagus_controller_settings": {"checks": checks}}}))
    assert problem.startswith('vps: controller.toml: checks[2] "Local".node: is required')
    fleet = valid_fleet({"vps": {"vagus_controller_settings": {"checks": checks[:1]}}})
    written = plan.host_plan(fleet, fleet.hosts["vps"], _secrets(fleet), "")["controller"]["toml"]
    assert tomllib.loads(written)["checks"] == checks[:1]


@given(name=st.text(alphabet="abz09._-/+# Ä", min_size=1, max_size=70))
@settings(max_examples=examples(100))
@pytest.mark.slow
def test_inventory_accepts_exactly_the_node_names_the_protocol_allows(name: str) -> None:
    _, problems = read_fleet({"tokyo": {"vagus_node_name": name}})
    refused = any("is not a valid node name" in problem for problem in problems)
    assert refused != is_name(name)


# --- Host checks -----------------------------------------------------------------------------------------------------

SUPPORTED_HOST_FACTS = """\
user=0
machine=aarch64
bits=64
python=3.11
venv=yes
systemd=yes
apt=/usr/bin/apt-get
active=
wireguard=yes
joined=
"""


def _problems(stdout: str, version: str = "0.11.0", **more: Any) -> list[str]:
    seen = {"tokyo": hosts.parse_facts({"stdout": stdout, **more})}
    return list(hosts.check_hosts(seen, valid_fleet(), version, ["aarch64-cp311", "armv7l-cp311"]))


def test_supported_host_passes_preflight() -> None:
    assert _problems(SUPPORTED_HOST_FACTS) == []
    assert _problems(SUPPORTED_HOST_FACTS.replace("active=", "active=0.11.0")) == []


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        ("python=3.11", "python=3.9", "tokyo: Python 3.9 is too old: vagus needs 3.11 or newer "),
        ("python=3.11", "python=", "tokyo: /usr/bin/python3 is missing"),
        ("venv=yes", "venv=", "tokyo: Python has no venv module: sudo apt-get install python3-venv"),
        ("python=3.11", "python=3.16", "tokyo: Python 3.16 is not supported (releases are built for 3.11, 3.12, "),
        ("machine=aarch64", "machine=riscv64", "tokyo: its processor is riscv64; releases are for x86_64, aarch64,"),
        ("machine=aarch64\nbits=64", "machine=armv6l\nbits=32", ""),
        ("python=3.11", "python=3.13", "tokyo: is aarch64-cp313, but the release is for aarch64-cp311, armv7l-cp311"),
        ("bits=64", "bits=32", ""),
        ("user=0", "user=1000", "tokyo: Ansible is not root there"),
        ("systemd=yes", "systemd=", "tokyo: does not run systemd"),
        ("apt=/usr/bin/apt-get", "apt=", "tokyo: is not Debian, Raspberry Pi OS or Ubuntu"),
        ("active=", "active=0.10.0", "tokyo: release 0.10.0 is active, but vagus_release_dir is 0.11.0: use rollout"),
        ("active=", "active=0.9.0", "tokyo: release 0.9.0 is active, and an upgrade needs 0.10 or newer"),
    ],
)
def test_unsupported_host_is_reported_with_the_reason(old: str, new: str, expected: str) -> None:
    problems = _problems(SUPPORTED_HOST_FACTS.replace(old, new, 1))
    assert [problem[: len(expected)] for problem in problems] == ([expected] if expected else [])


def test_pi_zero_gets_the_32_bit_agent_and_cannot_be_the_controller() -> None:
    zero = hosts.parse_facts({"stdout": SUPPORTED_HOST_FACTS}) | {"machine": "armv6l", "bits": "32"}
    fleet = valid_fleet()
    assert hosts.runnable_parts(zero, ["agent", "etcd"]) == ["agent"]
    assert hosts.runnable_parts(zero | {"machine": "armv7l"}, ["agent", "etcd"]) == ["agent", "etcd"]
    [problem] = hosts.check_hosts({"tokyo": zero}, fleet, "0.11.0", ["x86_64-cp311"])
    assert problem.endswith("`scripts/build-release --platform x86_64 --platform armv7l`")
    [problem] = hosts.check_hosts({next(iter(fleet.controllers)): zero}, fleet, "0.11.0", ["armv7l-cp311"])
    assert "the controller and etcd monitoring need ARMv7" in problem


def test_playbook_accepts_exactly_the_platforms_that_releases_are_built_for() -> None:
    assert (hosts.PLATFORMS, hosts.PYTHONS) == (PLATFORMS, PYTHONS)


def test_unreachable_host_is_reported_with_advice() -> None:
    problems = _problems("", unreachable=True, msg="Connection timed out")
    assert problems == [
        f"tokyo: cannot be reached: Connection timed out. {wording.BRING_BACK}, or run with --limit '!tokyo'"
    ]


def test_host_without_a_shell_is_reported_as_unreachable() -> None:
    assert _problems("", rc=127, stderr="sh: not found")[0].startswith("tokyo: cannot be reached: sh: not found")


def test_host_facts_script_runs_in_a_real_shell() -> None:
    result = subprocess.run(
        ["sh", "-c", hosts.facts_command(sys.executable)], check=True, capture_output=True, text=True
    )
    facts = hosts.parse_facts({"stdout": result.stdout})
    assert facts["python"] == f"{sys.version_info[0]}.{sys.version_info[1]}"
    assert facts["user"] == str(os.geteuid())
    assert facts["machine"]
    assert set(facts) == {line.partition("=")[0] for line in SUPPORTED_HOST_FACTS.splitlines()}


def test_host_facts_script_uses_the_configured_python() -> None:
    assert "'/usr/bin/python3' -c" in hosts.facts_command("")
    assert "'/opt/python' -c" in hosts.facts_command("/opt/python")


def test_missing_or_damaged_release_directory_is_reported(tmp_path: Any) -> None:
    folder = tmp_path / "vagus-0.1.0"
    assert wording.NO_RELEASE in hosts.inspect_release(folder)[1][0]
    folder.mkdir()
    (folder / "release.json").write_text("{")
    assert "is damaged" in hosts.inspect_release(folder)[1][0]
    (folder / "release.json").write_text(json.dumps({"version": "0.2.0", "targets": {}}))
    assert "is damaged" in hosts.inspect_release(folder)[1][0]
    (folder / "release.json").write_text(json.dumps({"version": "0.1.0", "targets": {"aarch64-cp311": {}}}))
    assert hosts.inspect_release(folder) == (["aarch64-cp311"], [])


@pytest.mark.parametrize("name", ["vagus-0.1.0", "vagus-0.1.0+g1a2b3c4"])
def test_version_of_a_release_from_a_clone_includes_its_commit(tmp_path: Any, name: str) -> None:
    folder = tmp_path / name
    folder.mkdir()
    (folder / "release.json").write_text(json.dumps({"version": "0.1.0+g1a2b3c4", "targets": {"aarch64-cp311": {}}}))
    assert hosts.release_version(str(folder)) == "0.1.0+g1a2b3c4"
    assert hosts.inspect_release(folder) == (["aarch64-cp311"], [])


@pytest.mark.parametrize(
    ("record", "has"), [({"parts": ["agent", "etcd"]}, True), ({"parts": ["controller"]}, False), ({}, False)]
)
def test_record_of_the_installed_release_shows_whether_the_agent_is_installed(
    record: dict[str, Any], has: bool
) -> None:
    slurped = {"content": base64.b64encode(json.dumps(record).encode()).decode()}
    assert hosts.has_parts(slurped, ["agent"]) is has
    assert not hosts.has_parts({"msg": "file not found"}, ["agent"])


# --- Settings generated from the inventory ---------------------------------------------------------------------------


def _secrets(fleet: Any) -> secrets.Secrets:
    completed, _ = secrets.generate_missing(
        {},
        users=inventory_settings.broker_users(fleet),
        tunnels=plan.managed_tunnel_nodes(fleet),
        hosts=plan.certificate_hosts(fleet),
        random=os.urandom,
    )
    return completed


def test_agents_try_the_brokers_backup_address_first_and_its_overlay_address_last(tmp_path: Any) -> None:
    fleet = valid_fleet()
    host_plan = plan.host_plan(fleet, fleet.hosts["tokyo"], _secrets(fleet), "")
    (tmp_path / "agent.toml").write_text(host_plan["node"]["toml"])
    config = load(tmp_path / "agent.toml")
    assert [(broker.host, broker.peer, broker.path) for broker in config.mqtt.brokers] == [
        ("10.88.0.4", "vps", "backup"),
        ("fd88::4", "vps", "backup"),
        ("203.0.113.7", "", ""),
        ("100.64.0.4", "vps", "overlay"),
    ]
    assert {peer.name for peer in config.peers} == {"austin", "berlin", "vps"}
    assert all(broker.tls for broker in config.mqtt.brokers)


def test_node_receives_only_its_own_secrets() -> None:
    fleet = valid_fleet()
    stored = _secrets(fleet)
    plan_json = json.dumps(plan.host_plan(fleet, fleet.hosts["tokyo"], stored, ""))
    assert stored["fleet_key"] not in plan_json
    assert stored["ca"]["key"] not in plan_json
    for other in ("austin", "controller"):
        assert stored["passwords"][other] not in plan_json
    assert stored["passwords"]["tokyo"] in plan_json
    assert stored["wireguard"]["austin"] not in plan_json


def test_certificate_covers_every_broker_address() -> None:
    assert set(plan.certificate_hosts(valid_fleet()) or ()) == {
        *("127.0.0.1", "::1", "localhost", "203.0.113.7", "10.88.0.4", "fd88::4", "100.64.0.4", "10.99.0.4", "fd99::4")
    }


def test_certificate_supplied_by_the_user_must_cover_every_broker_address_in_use() -> None:
    assert inventory_settings.broker_addresses_in_use(valid_fleet()) == {
        "127.0.0.1",
        "10.88.0.4",
        "fd88::4",
        "203.0.113.7",
        "100.64.0.4",
    }
    elsewhere = {"mqtt": {"brokers": [{"host": "broker.example.org", "port": 8883, "tls": True}]}}
    given = {name: {"vagus_agent_settings": elsewhere} for name in ("vps", "tokyo", "austin", "berlin")}
    assert inventory_settings.broker_addresses_in_use(valid_fleet(given)) == {"127.0.0.1", "broker.example.org"}


def test_agent_settings_variable_is_passed_to_the_agent_config(tmp_path: Any) -> None:
    overrides = {"report": {"interval_s": 5.0}, "etcd": {"endpoint": "127.0.0.1:2379"}}
    fleet = valid_fleet({"tokyo": {"vagus_agent_settings": overrides}})
    host_plan = plan.host_plan(fleet, fleet.hosts["tokyo"], _secrets(fleet), "")
    settings = tomllib.loads(host_plan["node"]["toml"])
    assert settings["report"] == {"interval_s": 5.0}
    assert host_plan["parts"] == ["agent", "etcd"]
    assert plan.host_plan(fleet, fleet.hosts["vps"], _secrets(fleet), "")["parts"] == ["agent", "etcd", "controller"]


# --- Nodes added by a join line instead of a playbook ----------------------------------------------------------------

JOIN = {"join": {"address": "203.0.113.7", "service_networks": ["10.99.0.0/24", "fd99::/64"]}}
OSAKA = RegistryEntry(
    name="osaka",
    site="Osaka",
    joined_at=1.0,
    addresses=("10.99.0.5", "fd99::5"),
    inner=("10.88.0.5", "fd88::5"),
    endpoint="[2001:db8::5]:51820",
)


def _joined(*entries: RegistryEntry) -> list[RegistryEntry]:
    """Return `entries` as the playbook reads them from the facts of the controller's host."""
    registry_json = msgspec.json.encode(Registry(nodes=entries)).decode()
    return joined.joined_nodes({"vps": hosts.parse_facts({"stdout": f"machine=x86_64\njoined={registry_json}"})})


def test_playbook_refuses_a_damaged_list_of_nodes() -> None:
    [problem] = joined.find_damage({"vps": {"joined": '{"nodes": ['}, "a": {"joined": '{"nodes": []}'}, "b": {}})
    assert problem.startswith("vps: ")


def test_playbook_keeps_passwords_and_peers_of_nodes_outside_the_inventory(tmp_path: Any) -> None:
    fleet = valid_fleet({"vps": {"vagus_controller_settings": JOIN}})
    assert inventory_settings.validate(fleet) == []
    stored = _secrets(fleet)
    host_plan = plan.host_plan(fleet, fleet.hosts["vps"], stored, "", _joined(OSAKA))
    assert mosquitto.password_line("osaka", broker_password(bytes.fromhex(stored["fleet_key"]), "osaka")) in host_plan[
        "broker"
    ]["passwords"].split("\n")
    assert host_plan["controller"]["strangers"] == ["osaka"]
    (tmp_path / "agent.toml").write_text(host_plan["node"]["toml"])
    config = load(tmp_path / "agent.toml")
    assert config.roster is not None
    assert config.paths[1].endpoint == "203.0.113.7:51820"
    # A standby controller may have to take over nodes that are not in the inventory, so it gets no fixed node list.
    other = valid_fleet(
        {name: {"vagus_controller_settings": JOIN} for name in ("vps", "tokyo")}, vagus_controllers=["vps", "tokyo"]
    )
    assert tomllib.loads(plan.host_plan(other, other.hosts["tokyo"], stored, "")["controller"]["toml"])["nodes"] == []


def test_playbook_reports_changes_that_would_break_a_node_outside_the_inventory() -> None:
    fleet = valid_fleet({"austin": {"vagus_service_addresses": ["10.99.0.5"]}})
    assert list(joined.find_conflicts(_joined(OSAKA), fleet, rotating=True)) == [
        f"austin: 10.99.0.5 is already used by osaka, which was {wording.JOINED}",
        f"osaka was {wording.JOINED}, and new keys would lock it out: `sudo vagusctl nodes export osaka` prints its "
        "inventory entry",
    ]


def test_node_added_by_a_join_line_keeps_its_password_when_exported_to_the_inventory() -> None:
    added = AddedView(
        name=OSAKA.name,
        site=OSAKA.site,
        addresses=OSAKA.addresses,
        joined_at=1.0,
        line_ends_in_s=None,
        who="ines",
        backup_addresses=OSAKA.inner,
        endpoint=OSAKA.endpoint,
    )
    exported = yaml.safe_load(as_inventory(added))["vagus_nodes"]["hosts"]
    assert exported["osaka"].pop("ansible_host") == "2001:db8::5"
    names = ["tokyo", "austin", "berlin", "vps", "osaka"]
    fleet = valid_fleet(exported | {"vps": {"vagus_controller_settings": JOIN}}, vagus_nodes=names)
    stored = _secrets(valid_fleet())
    options = {
        "tunnels": plan.managed_tunnel_nodes(fleet),
        "hosts": plan.certificate_hosts(fleet),
        "joined": {"osaka": ""},
    }
    completed, _ = secrets.generate_missing(
        stored, users=inventory_settings.broker_users(fleet), random=os.urandom, **options
    )
    assert completed["passwords"]["osaka"] == broker_password(bytes.fromhex(stored["fleet_key"]), "osaka")
    assert list(joined.find_conflicts(_joined(OSAKA), fleet, rotating=True)) == []


# --- Documentation ---------------------------------------------------------------------------------------------------


def test_example_inventory_uses_only_declared_variables() -> None:
    _, given = load_example()
    assert {name for values in given.values() for name in values} <= set(DECLARED_VARIABLES)


def test_roles_use_declared_variables_only() -> None:
    used = set()
    for file in (REPOSITORY / "ansible/roles").rglob("*"):
        if file.suffix in (".yml", ".j2") and "meta" not in file.parts:
            used |= set(re.findall(r"\.vars\.(vagus_\w+)", file.read_text()))
    assert used <= set(DECLARED_VARIABLES)
    assert used


def test_misspelled_site_in_the_controller_settings_causes_only_a_warning() -> None:
    typed = {
        "failover": {"windows": [{"at": "Sunday 10pm–2am", "reason": "updates", "scope": "node", "target": "VPS"}]},
        "thresholds": [{"scope": "site", "target": site, "disk_used": 0.9} for site in ("new york", "new yrok")],
        "heartbeat": {"url": "https://monitor.example/ping"},
    }
    fleet = valid_fleet({"vps": {"vagus_site": "New York", "vagus_controller_settings": typed}})
    assert inventory_settings.validate(fleet) == []
    (warning,) = inventory_settings.warnings(fleet)
    assert "new yrok" in warning


@pytest.mark.parametrize(("variable", "expected"), [(None, True), (True, True), (False, False)])
def test_access_rules_are_enforced_unless_the_variable_is_false(variable, expected):
    fleet = valid_fleet({"tokyo": {"vagus_tailscale": True, "vagus_enforce_access": variable}})
    written = inventory_settings.agent_settings(fleet, fleet.node_on("tokyo"))
    assert written["tailscale"]["enforce_access"] is expected
