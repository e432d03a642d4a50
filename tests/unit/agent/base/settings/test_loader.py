"""Tests that the agent reports all configuration errors at once, each with file, key and allowed values."""

from __future__ import annotations

import contextlib
import os
import tomllib
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Any

import msgspec
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from support import wording
from support.sources import REPOSITORY
from support.strategies import toml_values
from support.toml_text import INVALID_NUMBERS, numeric_keys, set_key, to_toml, uncommented
from vagus_agent.__main__ import main
from vagus_agent.base.settings.loader import ConfigError, load, load_keys
from vagus_agent.config import Config, CopiesConfig, ProbeConfig, SteeringConfig
from vagus_protocol.probe import path_hash

EXAMPLE = REPOSITORY / "agent/vagus_agent/examples/agent.toml"

MINIMAL = """
fleet = "home"
node = "tokyo"
addresses = ["10.99.0.1"]
keys_file = "/etc/vagus/keys.toml"
mqtt.brokers = [{ host = "10.88.0.2" }]
paths = [
  { name = "overlay", interface = "tailscale0" },
  { name = "backup", interface = "wg0", networks = ["10.88.0.0/24"] },
]
peers = [
  { name = "austin", addresses = ["10.99.0.2"], via.backup = ["10.88.0.2"] },
  { name = "berlin", addresses = ["10.99.0.3"], prefixes = ["192.168.30.0/24"], via.backup = ["10.88.0.3"] },
]
"""
FULL = uncommented(EXAMPLE.read_text())


def write_config(directory: Path, raw: dict[str, Any] | str) -> Path:
    file = directory / "agent.toml"
    file.write_text(raw if isinstance(raw, str) else to_toml(raw))
    return file


def load_errors(directory: Path, raw: dict[str, Any] | str, **options: bool) -> list[str]:
    """Load `raw` and return its error lines without the file name, which every line must start with."""
    file = write_config(directory, raw)
    with pytest.raises(ConfigError) as error:
        load(file, **options)
    lines = str(error.value).splitlines()
    assert all(line.startswith(f"{file}: ") for line in lines), lines
    return [line.removeprefix(f"{file}: ") for line in lines]


@pytest.mark.slow
@pytest.mark.parametrize("key", sorted(set(numeric_keys(Config))))
def test_every_numeric_setting_rejects_negative_or_absurd_values(tmp_path: Path, key: str) -> None:
    for value in INVALID_NUMBERS:
        raw = tomllib.loads(FULL)
        set_key(raw, key, value)
        with pytest.raises(ConfigError) as error:
            load(write_config(tmp_path, raw))
        assert any(f": {key}: " in line for line in error.value.errors), (value, error.value)


def test_example_config_loads_and_shows_the_defaults(tmp_path: Path) -> None:
    config = load(write_config(tmp_path, FULL))
    assert (config.probe, config.steering, config.copies) == (ProbeConfig(), SteeringConfig(), CopiesConfig())
    assert config.addresses == (ip_address("10.99.0.1"), ip_address("fd99::1"))
    assert config.peers[1].prefixes == (ip_network("192.168.30.0/24"),)
    assert config.peers[0].via == {"backup": (ip_address("10.88.0.2"), ip_address("fd88::2"))}


def test_always_settings_are_valid_with_copies_off_and_without_etcd(tmp_path: Path) -> None:
    ports = (*range(1, 32), 65535)
    raw = tomllib.loads(MINIMAL) | {"copies": {"enabled": False, "always_ports": [*ports], "always_etcd": True}}
    assert load(write_config(tmp_path, raw)).copies == CopiesConfig(enabled=False, always_ports=ports, always_etcd=True)


def test_omitted_settings_take_their_defaults(tmp_path: Path) -> None:
    config = load(write_config(tmp_path, MINIMAL))
    assert config.probe == ProbeConfig()
    assert (config.etcd, config.tailscale, config.checks) == (None, None, ())
    assert [path.name for path in config.paths_to(config.peers[0])] == ["overlay", "backup"]


@pytest.mark.parametrize(("configured", "expected"), [(None, 5.0), (0.5, 0.5)])
def test_metered_path_defaults_to_a_long_probe_interval(tmp_path: Path, configured: float, expected: float) -> None:
    raw = tomllib.loads(MINIMAL)
    set_key(raw, "paths.1.metered", True)
    if configured is not None:
        set_key(raw, "paths.1.idle_interval_s", configured)
    assert [path.idle_interval_s for path in load(write_config(tmp_path, raw)).paths] == [0.25, expected]


def test_mqtt_username_defaults_to_node_name_when_password_is_set(tmp_path: Path) -> None:
    raw = tomllib.loads(MINIMAL)
    assert load(write_config(tmp_path, raw)).mqtt.username == ""
    set_key(raw, "mqtt.password_file", "/etc/vagus/agent/mqtt-password")
    assert load(write_config(tmp_path, raw)).mqtt.username == "tokyo"
    set_key(raw, "mqtt.username", "guest")
    assert load(write_config(tmp_path, raw)).mqtt.username == "guest"


# Each case has the key to change in the valid file `FULL`, its new value (None removes it), and the expected error.
INVALID_SETTINGS: list[tuple[str, Any, str]] = [
    ("fleet", None, 'fleet: is missing: text "…"'),
    ("fleet", "Home", 'fleet: "Home" is not a valid name: use 1 to 63 characters from a-z'),
    ("node", 7, 'node: must be text "…", not 7'),
    ("node", "tokyo\n", 'node: "tokyo\\n" is not a valid name'),
    ("node", "tokyo--1", 'node: "tokyo--1" is not a valid name: '),
    ("site", "x" * 65, "site: must be at most 64 printable"),
    ("nodee", "x", "nodee: unknown key: did you mean node?"),
    ("xyzzy", 1, "xyzzy: unknown key: valid keys are accept_checks, "),
    ("reflex", "sometimes", 'reflex: must be one of "orphaned", "always", "off", not "sometimes"'),
    ("orphaned_after_s", 0, "orphaned_after_s: must be between 1 and 3600, not 0"),
    ("state_dir", "state", 'state_dir: must be an absolute path, not "state"'),
    ("state_dir", "", "state_dir: must not be empty"),
    ("addresses", [], "addresses: must list at least one"),
    ("addresses", "10.99.0.1", 'addresses: must be a list [ … ], not "10.99.0.1"'),
    ("addresses.0", "10.99.0.1/32", 'addresses[1]: must be an IP address such as "10.77.0.1"'),
    ("addresses.0", 1, "addresses[1]: must be an IP address"),
    ("addresses.0", "127.0.0.1", "addresses[1]: 127.0.0.1 is a loopback address"),
    ("addresses.0", "224.0.0.5", "addresses[1]: 224.0.0.5 is a multicast address"),
    ("addresses.0", "0.0.0.0", "addresses[1]: 0.0.0.0 is the unspecified address"),
    ("addresses.0", "255.255.255.255", "addresses[1]: 255.255.255.255 is a reserved address"),
    ("addresses.0", "169.254.1.1", "addresses[1]: 169.254.1.1 is a link-local address"),
    ("addresses.1", "::ffff:10.0.0.1", "is an IPv4-mapped IPv6 address"),
    (
        "addresses.1",
        "10.99.0.1",
        "addresses[2]: 10.99.0.1/32 overlaps 10.99.0.1/32 of the same node: list it only once",
    ),
    ("paths", [], "paths: needs at least one [[paths]] table"),
    ("paths", "overlay", 'paths: must be tables [[paths]], not "overlay"'),
    ("paths.0", "overlay", 'paths[1]: must be a table [paths[1]], not "overlay"'),
    ("paths.1.name", "overlay", 'paths: "overlay" is listed twice'),
    ("paths.1.interface", "tailscale0", "paths: interface tailscale0 is used by two paths"),
    (
        "paths.1.interface",
        "an-interface-too-long",
        'paths[2] "backup".interface: "an-interface-too-long" is not a valid',
    ),
    ("paths.1.interface", "a/b", "is not a valid interface"),
    ("paths.1.interface", "wg\0", 'paths[2] "backup".interface: "wg\\u0000" is not a valid'),
    ("paths.1.interface", "lo", "interface: lo cannot reach any peer"),
    ("paths.0.idle_interval_s", 0.01, 'paths[1] "overlay".idle_interval_s: must be between 0.05 and 60, not 0.01'),
    ("paths.0.idle_interval_s", float("nan"), "must be between 0.05 and 60, not nan"),
    ("paths.0.idle_interval_s", float("inf"), "must be between 0.05 and 60, not inf"),
    ("paths.0.idle_interval_s", "fast", 'idle_interval_s: must be a number, not "fast"'),
    ("paths.0.metered", "yes", 'metered: must be true or false, not "yes"'),
    (
        "paths.1.networks",
        ["10.88.0.2/24"],
        'networks[1]: "10.88.0.2/24" has host bits set: did you mean',
    ),
    ("paths.1.networks", ["10.88.0.0/33"], "networks[1]: must be a network such as"),
    ("paths.1.networks", ["100.64.0.0/16"], "paths: network 100.64.0.0/10 of overlay overlaps 100.64.0.0/16 of backup"),
    ("peers.0.name", "tokyo", 'peers: "tokyo" is this node itself'),
    ("peers.0.name", "berlin", 'peers: "berlin" is listed twice'),
    ("peers.0.addresses", [], "addresses: must list at least one service address of this peer"),
    ("peers.0.addresses", ["10.99.0.3"], '"berlin".addresses[1]: 10.99.0.3/32 overlaps 10.99.0.3/32 of austin'),
    ("peers.0.addresses", ["10.99.0.1"], '"austin".addresses[1]: 10.99.0.1/32 overlaps 10.99.0.1/32 of tokyo'),
    ("peers.0.addresses", ["192.168.30.7"], "192.168.30.7/32 overlaps 192.168.30.0/24 of berlin"),
    ("peers.0.prefixes", ["192.168.0.0/16"], "192.168.30.0/24 overlaps 192.168.0.0/16 of austin"),
    ("peers.1.prefixes", ["192.168.30.0/24"] * 2, "192.168.30.0/24 overlaps 192.168.30.0/24 of the same node"),
    ("peers.0.prefixes", ["0.0.0.0/0"], "prefixes[1]: 0.0.0.0/0 is a default route"),
    ("peers.0.prefixes", ["224.0.0.0/4"], "prefixes[1]: 224.0.0.0/4 is loopback, multicast or link-local"),
    ("peers.0.prefixes", ["10.88.0.128/25"], "10.88.0.128/25 overlaps 10.88.0.0/24, the network of path backup"),
    ("peers.0.paths", ["overlay", "satellite"], 'there is no path "satellite"; configured: overlay, backup'),
    ("peers.0.paths", ["overlay"], "via.backup: backup is not among this peer's paths (overlay)"),
    ("peers.1.paths", ["backup", "backup"], '"berlin".paths: lists "backup" twice'),
    ("peers.0.via", {"satellite": ["10.88.0.2"]}, 'via.satellite: there is no path "satellite"'),
    ("peers.0.via.backup", ["10.0.0"], 'via.backup[1]: must be an IP address such as "10.77.0.1"'),
    ("peers.0.via.backup", ["10.88.0.2", "10.88.0.9"], "via.backup: has 2 IPv4 addresses; at most one per family"),
    ("peers.0.via.backup", ["10.89.0.2"], "via.backup: 10.89.0.2 is outside the networks of backup (10.88.0.0/24)"),
    ("peers.0.via.backup", ["10.99.0.2"], "via.backup: 10.99.0.2 is the service address; use"),
    ("mqtt", None, "mqtt: is missing: a table"),
    ("mqtt.brokers", [], "mqtt.brokers: needs at least one [[mqtt.brokers]] table"),
    ("mqtt.brokers.0.host", "mqtt://broker", 'mqtt.brokers[1].host: "mqtt://broker" must be an address or a host name'),
    ("mqtt.brokers.0.host", "10.88.0.2:8883", "without scheme, user, port or brackets"),
    ("mqtt.brokers.0.host", "broker:8883", 'mqtt.brokers[1].host: "broker:8883" must be an address or a host name'),
    ("mqtt.brokers.0.host", "[fd88::2]", 'mqtt.brokers[1].host: "[fd88::2]" must be an address'),
    ("mqtt.brokers.0.host", "10.88.0.256", 'mqtt.brokers[1].host: "10.88.0.256" must be an address'),
    ("mqtt.brokers.0.host", "broker\0", 'mqtt.brokers[1].host: "broker\\u0000" must be an address'),
    ("mqtt.brokers.0.port", 0, "mqtt.brokers[1].port: must be between 1 and 65535, not 0"),
    ("mqtt.brokers.0.port", "8883", 'mqtt.brokers[1].port: must be a whole number, not "8883"'),
    ("mqtt.brokers.0.port", 2**80, "mqtt.brokers[1].port: must be "),
    ("mqtt.brokers.0.path", "satellite", 'mqtt.brokers[1].path: there is no path "satellite"'),
    ("mqtt.brokers.0.path", None, "mqtt.brokers[1].path: set both peer and path: the"),
    ("mqtt.username", "tokyo\n", 'mqtt.username: must contain only printable characters, not "tokyo\\n"'),
    ("mqtt.username", "", "mqtt.username: is required when password_file is set"),
    ("mqtt.cert_file", "/etc/c.pem", "mqtt.key_file: is missing: set both cert_file and key_file"),
    ("mqtt.ca_file", "ca.pem", 'mqtt.ca_file: must be an absolute path, not "ca.pem"'),
    ("mqtt.protocol", "4", 'mqtt.protocol: must be one of "5", "3.1.1", not "4"'),
    ("mqtt.backlog", 0, "mqtt.backlog: must be between 1 and 100000, not 0"),
    ("mqtt.password", "x", "mqtt.password: unknown key: did you mean password_file?"),
    ("probe.port", 65536, "probe.port: must be between 1 and 65535"),
    ("probe.burst", 1.5, "probe.burst: must be a whole number, not 1.5"),
    ("probe.burst", True, "probe.burst: must be a whole number, not true"),
    ("probe.timeout_floor_s", 2.0, "probe.timeout_floor_s: must not be above timeout_cap_s (1"),
    ("probe.confirm_floor_s", 2.0, "probe.confirm_floor_s: must not be above timeout_cap_s (1"),
    ("probe.degraded_exit_loss", 0.05, "probe.degraded_exit_loss: must be below degraded_enter_loss (0.04"),
    ("copies.always_ports", [2380, 0], "copies.always_ports[2]: must be between 1 and 65535, not 0"),
    ("copies.always_ports", [65536], "copies.always_ports[1]: must be between 1 and 65535, not 65536"),
    ("copies.always_ports", ["2380"], "copies.always_ports[1]: must be "),
    ("copies.always_ports", [53, 2380, 53], "copies.always_ports: lists 53 twice"),
    ("copies.always_ports", [*range(1, 34)], "copies.always_ports: has 33 ports; the limit is 32"),
    ("copies.always_ports", [5180], "copies.always_ports: 5180 is probe.port: remove it"),
    ("steering.table", 254, "steering.table: 254 is the table main"),
    ("steering.table", 0, "steering.table: must be between 1 and "),
    ("steering.table", 2**32, "steering.table: must be between 1 and "),
    ("steering.table", 52, "steering.table: 52 is the table Tailscale's"),
    ("steering.priority", 5210, "steering.priority: must not be in 5200-5299"),
    ("steering.priority", 32766, "steering.priority: must be between 1 and 32765"),
    ("steering.priority", 6000, "steering.priority: must be below 5200: Tailscale's rules would come first"),
    ("steering.protocol", 186, "steering.protocol: 186 belongs to the kernel or a routing daemon; 118 is free"),
    ("steering.protocol", 4, "steering.protocol: 4 belongs to"),
    ("steering.protocol", 256, "steering.protocol: must be between 1 and 255"),
    ("steering.mark", 0x1080000, "steering.mark: 0x1080000 has bits outside mask 0xff0000"),
    ("steering.mark", 0, "steering.mark: must not be 0"),
    (
        "steering",
        {"enabled": False, "flush_conntrack": True},
        "steering.flush_conntrack: applies to the agent's own moves",
    ),
    ("report.mounts", ["data"], 'report.mounts[1]: must be an absolute path, not "data"'),
    ("report.processes", ["/usr/bin/etcd"], "report.processes[1]:"),
    ("report.interval_s", -2, "report.interval_s: must be between 0.5 and 3600, not -2"),
    ("etcd.endpoint", "http://127.0.0.1:2379", 'etcd.endpoint: "http://127.0.0.1:2379" must be "host:port"'),
    (
        "etcd.endpoint",
        "::1:2379",
        'etcd.endpoint: "::1:2379" must be "host:port" without a scheme; put an IPv6 address in brackets',
    ),
    ("etcd.key_file", None, "etcd.key_file: is missing"),
    ("etcd.username", "root", "etcd.password_file: is missing"),
    ("tailscale.path", "tunnel", 'tailscale.path: there is no path "tunnel"'),
    ("tailscale.socket", "", "tailscale.socket: must not be empty"),
    ("tailscale", True, "tailscale: must be a table [tailscale], not true"),
    ("checks.0.http", "http://10.99.0.2/", 'checks[1] "etcd-austin": needs exactly one of tcp'),
    ("checks.0.tcp", None, 'checks[1] "etcd-austin": needs exactly one of tcp'),
    ("checks.0.tcp", "10.99.0.2", 'checks[1] "etcd-austin".tcp: "10.99.0.2" must be "host:port"'),
    ("checks.0.tcp", "[zz]:80", 'tcp: "[zz]:80" must be "host:port"'),
    ("checks.0.tcp", "10.99.0.2:70000", 'must be "host:port"'),
    ("checks.0.timeout_s", 20, 'checks[1] "etcd-austin".timeout_s: must not be above interval_s, 10'),
    ("checks.1.http", "ftp://10.99.0.3/", 'checks[2] "web-berlin".http: "ftp://10.99.0.3/" must be a URL'),
    ("checks.1.http", "http://[::1", "must be a URL"),
    ("checks.1.http", "http://me:secret@10.99.0.3/", "must be a URL"),
    ("checks.1.http", "http://10.99.0.3/a b", "must be a URL"),
    ("checks.1.http", "http://10.99.0.3/größe", "must be a URL"),
    ("checks.1.http", "http://a:99999/", "must be a URL"),
    ("checks.1.ca_file", "/etc/ca.pem", 'checks[2] "web-berlin".ca_file: is for https only'),
    ("checks.1.status", 99, "status: must be between 100 and 599"),
    ("checks.1.name", "etcd-austin", 'checks: "etcd-austin" is listed twice'),
    ("roster.networks", [], "roster.networks: must list the network of the fleet's service addresses"),
    ("roster.networks.0", "0.0.0.0/0", "roster.networks[1]: 0.0.0.0/0 matches every address"),
]


@pytest.mark.slow
@pytest.mark.parametrize(("key", "value", "expected"), INVALID_SETTINGS, ids=lambda v: str(v)[:40])
def test_config_error_names_key_and_allowed_values(tmp_path: Path, key: str, value: Any, expected: str) -> None:
    raw = tomllib.loads(FULL)
    set_key(raw, key, value)
    lines = load_errors(tmp_path, raw)
    assert any(expected in line for line in lines), lines


def test_settings_may_name_an_unknown_peer_only_if_the_controller_can_add_peers(tmp_path: Path) -> None:
    raw = tomllib.loads(FULL)
    set_key(raw, "mqtt.brokers.0.peer", "oslo")
    set_key(raw, "checks.0.peer", "oslo")
    load(write_config(tmp_path, raw))
    set_key(raw, "roster", None)
    assert load_errors(tmp_path, raw) == [
        'mqtt.brokers[1].peer: there is no peer "oslo"; configured: austin, berlin',
        'checks[1] "etcd-austin".peer: there is no peer "oslo"; configured: austin, berlin',
    ]


def test_peer_without_a_common_address_family_is_rejected(tmp_path: Path) -> None:
    raw = tomllib.loads(MINIMAL)
    set_key(raw, "peers.0.addresses", ["fd99::2"])
    set_key(raw, "peers.1.via.backup", ["fd88::3"])
    assert load_errors(tmp_path, raw) == [
        'peers[1] "austin".addresses: has no address of this node\'s family (IPv4)',
        'peers[1] "austin".via.backup: the peer has no address or prefix in the address family of 10.88.0.2',
        'peers[2] "berlin".via.backup: the peer has no address or prefix in the address family of fd88::3',
    ]


def test_all_config_errors_are_reported_at_once(tmp_path: Path) -> None:
    raw = tomllib.loads(FULL)
    for key, value in {"node": "", "probe.burst": "5", "peers.1.via.backup": ["x"], "steering.table": 0}.items():
        set_key(raw, key, value)
    set_key(raw, "report.mount", ["/"])
    keys = {line.split(": ")[0] for line in load_errors(tmp_path, raw)}
    assert keys == {"report.mount", 'peers[2] "berlin".via.backup[1]', "node", "probe.burst", "steering.table"}


def test_brief_config_error_shows_first_error_and_counts_the_rest() -> None:
    assert ConfigError(["a: is missing"]).brief == "a: is missing"
    assert ConfigError(["a: is missing", "b: unknown key", "c: unknown key"]).brief == "a: is missing (and 2 more)"


def test_path_names_with_the_same_hash_are_rejected(tmp_path: Path) -> None:
    seen: dict[int, str] = {}
    for number in range(1_000_000):
        name = f"p{number}"
        if (other := seen.setdefault(path_hash(name), name)) != name:
            break
    raw = tomllib.loads(MINIMAL)
    raw["paths"] = [{"name": other, "interface": "a0"}, {"name": name, "interface": "b0"}]
    raw["peers"] = []
    assert load_errors(tmp_path, raw) == [f"paths: {other} and {name} have the same hash in probes: rename one of them"]


def test_config_with_more_than_eight_paths_is_rejected(tmp_path: Path) -> None:
    raw = tomllib.loads(MINIMAL)
    raw["paths"] = [{"name": f"p{n}", "interface": f"i{n}"} for n in range(9)]
    raw["peers"] = []
    assert load_errors(tmp_path, raw) == ["paths: has 9 paths; the limit is 8"]


def test_config_with_more_than_160_links_is_rejected(tmp_path: Path) -> None:
    raw = tomllib.loads(MINIMAL)
    raw["peers"] = [{"name": f"n{number}", "addresses": [f"10.99.1.{number}"]} for number in range(81)]
    assert load_errors(tmp_path, raw) == [
        "peers: make 162 links over all paths; the limit is 160: list fewer peers or paths"
    ]
    raw["peers"].pop()
    assert len(load(write_config(tmp_path, raw)).peers) == 80


def test_certificates_without_a_tls_broker_are_rejected(tmp_path: Path) -> None:
    raw = tomllib.loads(MINIMAL)
    set_key(raw, "mqtt.ca_file", "/etc/ca.pem")
    assert "mqtt.brokers: certificates are set, but no broker has tls = true" in load_errors(tmp_path, raw)[0]


def test_service_address_of_a_peer_may_lie_inside_a_subnet_of_the_same_peer(tmp_path: Path) -> None:
    raw = tomllib.loads(MINIMAL)
    set_key(raw, "peers.1.addresses", ["192.168.30.1"])
    assert load(write_config(tmp_path, raw)).peers[1].addresses == (ip_address("192.168.30.1"),)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("fleet = \n", "not valid TOML: Invalid value (at line 1, column 9)"),
        ('fleet = "a"\nfleet = "b"\n', "not valid TOML: Cannot overwrite a value (at line 2"),
        ("a = " + "[" * 100_000, "not valid TOML: "),
        ("a = " + "1" * 5000, "not valid TOML: "),
        ("# " + "x" * (1 << 20), "larger than 1048576 bytes"),
    ],
)
def test_invalid_or_oversized_toml_gives_a_config_error(tmp_path: Path, text: str, expected: str) -> None:
    assert expected in load_errors(tmp_path, text)[0]


def test_invalid_utf8_is_reported_with_its_line_number(tmp_path: Path) -> None:
    file = tmp_path / "agent.toml"
    file.write_bytes(b'fleet = "home"\nnode = "\xff"\n')
    with pytest.raises(ConfigError, match="line 2 is not valid UTF-8"):
        load(file)


def test_missing_config_file_or_directory_gives_a_clear_error(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"/none\.toml: does not exist"):
        load(tmp_path / "none.toml")
    with pytest.raises(ConfigError, match="is a directory, not a file"):
        load(tmp_path)


SETTINGS = sorted({where for where, _, _ in INVALID_SETTINGS})


@given(key=st.sampled_from(SETTINGS), value=toml_values)
@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_any_value_in_any_setting_loads_or_raises_config_error(tmp_path: Path, key: str, value: Any) -> None:
    raw = tomllib.loads(FULL)
    set_key(raw, key, value)
    with contextlib.suppress(ConfigError):
        assert isinstance(load(write_config(tmp_path, raw)), Config)


@given(text=st.text(st.characters(exclude_categories=["Cs"]), max_size=200))
@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_arbitrary_text_raises_config_error(tmp_path: Path, text: str) -> None:
    assert load_errors(tmp_path, text)


# --- files that the settings refer to --------------------------------------------------------------------------------


def write_config_with_keys(directory: Path, text: str, mode: int = 0o600) -> Path:
    """Write a valid configuration whose `keys_file` contains `text`, and return its path."""
    keys = directory / "keys.toml"
    keys.write_text(text)
    keys.chmod(mode)
    raw = tomllib.loads(MINIMAL)
    set_key(raw, "keys_file", str(keys))
    return write_config(directory, raw)


NODE_KEY, PROBE_KEY = "11" * 32, "22" * 32
KEYS = f'node = "{NODE_KEY}"\nprobe = "{PROBE_KEY}"\n'


@pytest.mark.parametrize("mode", [0o400, 0o600, 0o440, 0o640])
def test_keys_are_loaded_from_their_file_and_hidden_in_repr(tmp_path: Path, mode: int) -> None:
    keys = load_keys(load(write_config_with_keys(tmp_path, KEYS, mode)))
    assert (keys.node.hex(), keys.probe.hex()) == (NODE_KEY, PROBE_KEY)
    assert "11" not in f"{keys} {keys!r}"


@pytest.mark.parametrize(
    ("text", "mode", "expected"),
    [
        (KEYS, 0o644, "mode 0644 is too open for a secret: sudo chmod 0640 "),
        (KEYS, 0o660, "mode 0660 is too open"),
        (f'node = "{NODE_KEY}"\n', 0o600, 'probe: is missing: text "…"'),
        (f'node = "{NODE_KEY}"\nprobe = "22"\n', 0o600, "probe: a key must be 64 hex digits; this one has 2"),
        (
            f'node = "{"zz" * 32}"\nprobe = "{PROBE_KEY}"\n',
            0o600,
            "node: a key must be 64 hex digits; this one contains other",
        ),
        (f'node = "{NODE_KEY}"\nprobe = "{NODE_KEY}"\n', 0o600, "probe: is the same key as node"),
        (NODE_KEY, 0o600, "not valid TOML"),
    ],
)
def test_invalid_keys_file_is_reported_without_revealing_a_key(
    tmp_path: Path, text: str, mode: int, expected: str
) -> None:
    config = load(write_config_with_keys(tmp_path, text, mode))
    with pytest.raises(ConfigError) as error:
        load_keys(config)
    assert str(error.value).startswith(config.keys_file)
    assert expected in str(error.value)
    assert "11" * 16 not in str(error.value)


@pytest.mark.parametrize("host", ["10.88.0.2", "fd88::2", "fe80::2%eth0", "broker", "mqtt.example.org", "pi-1.local."])
def test_broker_host_may_be_an_address_or_a_host_name(tmp_path: Path, host: str) -> None:
    raw = tomllib.loads(FULL)
    set_key(raw, "mqtt.brokers.0.host", host)
    assert load(write_config(tmp_path, raw)).mqtt.brokers[0].host == host


def test_missing_key_and_certificate_files_are_errors_only_when_files_are_checked(tmp_path: Path) -> None:
    raw = tomllib.loads(FULL)
    for key in ("keys_file", "mqtt.password_file", "mqtt.ca_file", "etcd.ca_file", "etcd.cert_file", "etcd.key_file"):
        set_key(raw, key, str(tmp_path / "none" / key))
    load(write_config(tmp_path, raw))
    lines = load_errors(tmp_path, raw, files=True)
    assert len(lines) == 6
    assert all(line.endswith(": does not exist") for line in lines)


# --- the `check-config` command --------------------------------------------------------------------------------------


def test_check_config_confirms_a_valid_file(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["check-config", "--config", str(write_config_with_keys(tmp_path, KEYS))]) == 0
    assert "valid: node tokyo of fleet home\n  2 peers; paths: overlay, backup" in capsys.readouterr().out


@pytest.mark.parametrize("command", [["check-config"], ["run"], ["doctor"], ["routes", "show"]])
def test_commands_print_config_errors_and_exit_with_2(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], command: list[str]
) -> None:
    file = write_config(tmp_path, "fleet = 1")
    assert main([*command, "--config", str(file)]) == 2
    captured = capsys.readouterr()
    assert f'vagus-agent: {file}: fleet: must be text "…", not 1' in captured.err.splitlines()
    assert captured.out == ""


def test_check_config_with_no_files_option_skips_referenced_files(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["check-config", "--no-files", "--config", str(EXAMPLE)]) == 0


def test_every_agent_setting_appears_in_the_example_config() -> None:
    """Users discover settings through the example, so it must show all of them."""
    for kind in _tables(Config):
        for field in kind.__struct_fields__:
            assert f"{field} = " in FULL or f"[{field}]" in FULL or f"{field}]]" in FULL or f"{field}." in FULL, field


def _tables(kind: type[msgspec.Struct]) -> list[type[msgspec.Struct]]:
    tables = [kind]
    for field in msgspec.structs.fields(kind):
        for part in (field.type, *getattr(field.type, "__args__", ())):
            if isinstance(part, type) and issubclass(part, msgspec.Struct):
                tables += _tables(part)
    return tables


def test_error_about_an_unreadable_config_file_names_the_current_user(tmp_path: Path) -> None:
    file = write_config(tmp_path, MINIMAL)
    file.chmod(0)
    is_root = os.geteuid() == 0
    if is_root:  # File modes do not stop root, so drop privileges.
        os.seteuid(65534)
    try:
        with pytest.raises(ConfigError, match=f"{wording.UNREADABLE} by user "):
            load(file)
    finally:
        if is_root:
            os.seteuid(0)
