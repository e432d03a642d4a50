"""Configuration files and command lines for mosquitto, etcd, the agents and the controller in the lab."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from vagus_lab.harness.hosts import INTERFACE, NETWORKS, LabHost
from vagus_lab.harness.namespaces import LabError
from vagus_protocol import signing, topics

# Every host sees this machine's disks and CPU, whose state must not decide a test.
IGNORED_SUBJECTS = ["/*", "cpu", "io"]
FLEET = "lab"
CONTROLLER = "vps-brain"
MQTT_PORT = 1883
MQTT_TLS_PORT = 8883
HTTP_PORT = 8118
EXAMPLE_ACL = Path(__file__).parents[3] / "controller/vagus_controller/examples/mosquitto.acl"

Settings = Mapping[str, Any]


def merge(base: Settings, overrides: Settings) -> dict[str, Any]:
    """Return `base` merged with `overrides`.

    Nested dicts are merged recursively. An override of None removes the key, and any other override replaces the value.
    """
    merged = dict(base)
    for key, value in overrides.items():
        if value is None:
            merged.pop(key, None)
        elif isinstance(value, Mapping) and isinstance(merged.get(key), Mapping):
            merged[key] = merge(merged[key], value)
        else:
            merged[key] = dict(value) if isinstance(value, Mapping) else value
    return merged


def _toml_value(value: Any) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, int | float):
        return repr(value)
    if isinstance(value, Mapping):
        return "{" + ", ".join(f"{_toml_key(key)} = {_toml_value(item)}" for key, item in value.items()) + "}"
    if isinstance(value, Sequence) and not isinstance(value, str):
        return "[" + ", ".join(_toml_value(item) for item in value) + "]"
    escaped = str(value).replace("\\", "\\\\").replace('"', '\\"')
    return f'"{escaped}"'


def _toml_key(key: str) -> str:
    return key if key.replace("_", "").replace("-", "").isalnum() else _toml_value(key)


def to_toml(settings: Settings) -> str:
    """Render nested dicts, lists and scalars as TOML. Tables below the top level are written inline."""
    plain = {key: value for key, value in settings.items() if not isinstance(value, Mapping)}
    lines = [f"{_toml_key(key)} = {_toml_value(value)}" for key, value in plain.items()]
    for key, table in settings.items():
        if isinstance(table, Mapping):
            lines += [
                "",
                f"[{_toml_key(key)}]",
                *(f"{_toml_key(name)} = {_toml_value(value)}" for name, value in table.items()),
            ]
    return "\n".join(lines) + "\n"


def write_private(path: Path, text: str) -> None:
    path.touch(mode=0o600)
    path.write_text(text)


def require_program(program: str, package: str) -> str:
    path = shutil.which(program)
    if path is None:
        raise LabError(f"{program} is missing: apt-get install {package}")
    return path


def command(name: str) -> list[str]:
    """Return the command line of the console script `name` in the current Python environment."""
    path = Path(sys.executable).with_name(name)
    if not path.exists():
        raise LabError(f"{path} is missing: install the project into the environment of {sys.executable}")
    return [str(path)]


def unit_environment(part: str) -> dict[str, str]:
    """Return the variables that the shipped systemd unit sets for the "agent" or the "controller"."""
    unit = Path(__file__).parents[3] / f"{part}/vagus_{part}/examples/vagus-{part}.service"
    return dict(re.findall(r"^Environment=(\w+)=(.*)$", unit.read_text(), re.MULTILINE))


# --- broker --------------------------------------------------------------------------------------------------------


def write_broker(directory: Path, passwords: Mapping[str, str], addresses: Sequence[str], tls: bool) -> list[str]:
    """Write mosquitto's files and return its command line.

    With `tls`, also create a CA and a certificate for `addresses`.
    """
    mosquitto = require_program("mosquitto", "mosquitto")
    password_file = directory / "passwords"
    write_private(password_file, "".join(f"{user}:{password}\n" for user, password in passwords.items()))
    subprocess.run(
        [require_program("mosquitto_passwd", "mosquitto"), "-U", str(password_file)], check=True, capture_output=True
    )
    acl_file = directory / "acl"
    write_private(acl_file, EXAMPLE_ACL.read_text().replace("vagus/1/home/", f"{topics.ROOT}/{FLEET}/"))
    data = directory / "data"
    data.mkdir()
    shipped = EXAMPLE_ACL.with_name("mosquitto.conf").read_text().splitlines()
    lines = [
        "user root",
        "per_listener_settings false",
        "allow_anonymous false",
        f"password_file {password_file}",
        f"acl_file {acl_file}",
        "persistence true",
        f"persistence_location {data}/",
        *(line for line in shipped if line.startswith(("autosave_", "max_queued", "max_inflight", "set_tcp_nodelay"))),
        "log_dest stdout",
        "log_timestamp_format %Y-%m-%dT%H:%M:%S",
        "connection_messages true",
        f"listener {MQTT_PORT}",
    ]
    if tls:
        _write_certificates(directory, addresses)
        lines += [
            f"listener {MQTT_TLS_PORT}",
            f"cafile {directory}/ca.pem",
            f"certfile {directory}/broker.pem",
            f"keyfile {directory}/broker.key",
        ]
    conf = directory / "mosquitto.conf"
    conf.write_text("\n".join(lines) + "\n")
    return [mosquitto, "-c", str(conf)]


def _write_certificates(directory: Path, addresses: Sequence[str]) -> None:
    openssl = require_program("openssl", "openssl")
    key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "30"]
    (directory / "san.cnf").write_text("subjectAltName=" + ",".join(f"IP:{address}" for address in addresses) + "\n")
    # Tests also run releases before 0.6, which need this extension on Python 3.13.
    usage = ["-addext", "keyUsage=critical,keyCertSign"]
    steps = [
        ["req", "-x509", *key, *usage, "-subj", "/CN=vagus lab CA", "-keyout", "ca.key", "-out", "ca.pem"],
        ["req", "-new", *key[:-2], "-subj", "/CN=broker", "-keyout", "broker.key", "-out", "broker.csr"],
        [
            "x509",
            "-req",
            "-in",
            "broker.csr",
            "-CA",
            "ca.pem",
            "-CAkey",
            "ca.key",
            "-CAcreateserial",
            "-days",
            "30",
            "-extfile",
            "san.cnf",
            "-out",
            "broker.pem",
        ],
    ]
    for step in steps:
        result = subprocess.run([openssl, *step], check=False, cwd=directory, capture_output=True, text=True)
        if result.returncode != 0:
            raise LabError(f"openssl {step[0]}: {result.stderr.strip()}")


# --- etcd ----------------------------------------------------------------------------------------------------------


def etcd_command(name: str, address: str, members: Mapping[str, str], data: str) -> list[str]:
    """Return the command line of an etcd member that listens on its service address and on localhost.

    The member uses etcd's default timers: a 100 ms heartbeat and a 1 s election timeout.
    """
    cluster = ",".join(f"{member}=http://{member_address}:2380" for member, member_address in members.items())
    return [
        require_program("etcd", "etcd-server"),
        f"--name={name}",
        f"--data-dir={data}",
        f"--listen-peer-urls=http://{address}:2380",
        f"--initial-advertise-peer-urls=http://{address}:2380",
        f"--listen-client-urls=http://{address}:2379,http://127.0.0.1:2379",
        f"--advertise-client-urls=http://{address}:2379",
        f"--initial-cluster={cluster}",
        "--initial-cluster-token=vagus-lab",
        "--initial-cluster-state=new",
        "--logger=zap",
    ]


# --- agents and controller -----------------------------------------------------------------------------------------


def broker_addresses(host: LabHost, broker: LabHost, tls: bool) -> list[dict[str, Any]]:
    """Return the broker addresses that `host` should try, in order: backup, public, overlay."""
    base = {"port": MQTT_TLS_PORT if tls else MQTT_PORT, "tls": tls}
    if host is broker:
        return [{"host": broker.backup, **base}]
    return [
        {"host": broker.backup, **base, "peer": broker.name, "path": "backup"},
        {"host": broker.underlay, **base},
        {"host": broker.overlay, **base, "peer": broker.name, "path": "overlay"},
    ]


def agent_settings(
    host: LabHost, peers: Iterable[LabHost], broker: LabHost, *, ipv6: bool, tls: bool
) -> dict[str, Any]:
    """Return agent.toml as a dict, with all files in the host's directory."""
    settings: dict[str, Any] = {
        "fleet": FLEET,
        "node": host.name,
        "site": host.site,
        "addresses": _addresses(host, ipv6),
        "keys_file": str(host.directory / "keys.toml"),
        "state_dir": str(host.directory / "agent-state"),
        "paths": [
            {"name": path, "interface": INTERFACE[path], "networks": list(NETWORKS[path][: 2 if ipv6 else 1])}
            for path in INTERFACE
        ],
        "peers": [
            {
                "name": peer.name,
                "addresses": _addresses(peer, ipv6),
                "via": {"backup": [peer.backup, peer.backup6][: 2 if ipv6 else 1]},
            }
            for peer in peers
        ],
        "mqtt": {
            "brokers": broker_addresses(host, broker, tls),
            "username": host.name,
            "password_file": str(host.directory / "password"),
        },
        "tailscale": {"socket": "/run/tailscale/tailscaled.sock"},
    }
    if tls:
        settings["mqtt"]["ca_file"] = str(broker.directory / "broker" / "ca.pem")
    if "etcd" in host.roles:
        settings["etcd"] = {"endpoint": "127.0.0.1:2379"}
    return settings


def _addresses(host: LabHost, ipv6: bool) -> list[str]:
    return [host.service, host.service6] if ipv6 else [host.service]


def controller_settings(host: LabHost, nodes: Iterable[str], broker: LabHost, *, tls: bool) -> dict[str, Any]:
    """Return controller.toml as a dict, with all files in the host's `controller` directory."""
    directory = host.directory / "controller"
    # On the broker's host, the controller connects to localhost, while the agent on that host uses another address. A
    # test can therefore disconnect the controller without disconnecting the agent.
    brokers = [{"host": "127.0.0.1", "port": MQTT_TLS_PORT if tls else MQTT_PORT, "tls": tls}]
    if host is not broker:
        brokers = [{key: item[key] for key in ("host", "port", "tls")} for item in broker_addresses(host, broker, tls)]
    settings: dict[str, Any] = {
        "fleet": FLEET,
        "name": CONTROLLER,
        "fleet_key_file": str(directory / "fleet.key"),
        "nodes": list(nodes),
        "mqtt": {"brokers": brokers, "username": "controller", "password_file": str(directory / "password")},
        "http": {
            "host": "127.0.0.1",
            "port": HTTP_PORT,
            "token_file": str(directory / "token"),
            "password_file": str(directory / "operator-password"),
        },
        "store": {"url": f"sqlite:///{directory}/vagus.db"},
        "health": [{"name": subject} for subject in IGNORED_SUBJECTS],
    }
    if tls:
        settings["mqtt"]["ca_file"] = str(broker.directory / "broker" / "ca.pem")
    return settings


def write_keys(path: Path, fleet_key: bytes, node: str) -> None:
    """Write the keys file for the agent of `node`."""
    keys = {"node": signing.node_key(fleet_key, node).hex(), "probe": signing.probe_key(fleet_key).hex()}
    write_private(path, to_toml(keys))
