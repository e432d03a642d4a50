"""`vagus-controller rotate-keys`: replaces the fleet key, the certificate authority and everything derived from them.

The new keys are sent over ssh. They never pass through the broker, because anyone who has the old keys could read them
there.

The new keys are kept in a separate folder until every machine has received them. An interrupted rotation can therefore
resume with the same keys.
"""

from __future__ import annotations

import os
import secrets
import shlex
import shutil
import signal
import tempfile
import tomllib
from collections.abc import Callable, Collection, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from vagus_controller.config import Config
from vagus_controller.joining import issued_keys, registry_file
from vagus_controller.joining.provision import Printer, exclusive, is_managed_by_ansible, provision
from vagus_controller.maintenance import live, machine
from vagus_controller.maintenance.remote import RootShell
from vagus_controller.models.records import Refused
from vagus_controller.settings.loader import ConfigError, load, load_fleet_key, read_fleet_key
from vagus_install import authority
from vagus_install.machine import BROKER, CONTROLLER
from vagus_protocol.json_text import from_json
from vagus_protocol.messages import Roster
from vagus_protocol.signing import KEY_BYTES, node_key, open_roster, seal_roster
from vagus_runtime import durable, text
from vagus_runtime.settings import read_toml

_AGENT_SETTINGS: Final = "/etc/vagus/agent.toml"
# Unpacking a node's key archive writes these files: the keys, the MQTT password and the CA certificate.
_AGENT_FILES: Final = ("/etc/vagus/agent/keys.toml", "/etc/vagus/agent/mqtt-password", "/etc/vagus/ca.pem")
_MAX_PARALLEL: Final = 128


class FleetKeys(msgspec.Struct, frozen=True):
    fleet: str
    fleet_key: str
    authority: str
    authority_key: str


class _RemoteNode(NamedTuple):
    shell: RootShell
    roster_file: str
    old_key: bytes


def pending_folder(settings: Path) -> Path:
    return settings.parent / ".new-keys"


def rotate(settings: Path, echo: Printer, *, user: str | None, skip: Collection[str], force: bool) -> bool:
    """Replace all keys. Return whether all nodes are reporting again, not counting the skipped nodes.

    `user` is the ssh login name. If `user` is None, all other machines are skipped. Raises `Refused`, `ConfigError` and
    `OSError`.
    """
    config, pending = _load_checked(settings), pending_folder(settings)
    added = registry_file.read(config.http.accounts).nodes if config.join is not None else ()
    hosts = {name: [name] for name in config.nodes}
    hosts |= {entry.name: [entry.name, *entry.addresses[:1]] for entry in added if entry.joined_at is not None}
    others = [item for item in config.join.brokers if item != config.join.address] if config.join is not None else []
    if unknown := sorted(set(skip) - {*hosts, *others}):
        raise Refused(f"--skip {unknown[0]}: no such node or standby; there are {', '.join((*hosts, *others))}")
    own_node = _own_node(config)
    skipped = {*skip, *((item for item in (*hosts, *others) if item != own_node) if user is None else ())}
    if pending.exists():
        echo("Continuing the key change that was interrupted")
    elif not force:
        _require_idle_fleet(config)
    with ExitStack() as stack:
        sockets = Path(stack.enter_context(tempfile.TemporaryDirectory()))

        def open_shell(names: list[str]) -> RootShell:
            connection = RootShell(names, user or "", sockets)
            stack.callback(connection.close)
            return connection

        echo("1/4  Connecting")
        shells = {
            name: open_shell([] if name == own_node else item) for name, item in hosts.items() if name not in skipped
        }
        standbys = {address: open_shell([address]) for address in others if address not in skipped}
        old_key = read_fleet_key(pending / "old.key") if (pending / "old.key").exists() else load_fleet_key(config)
        salts = issued_keys.read_salts(config, old_key, config.nodes)
        nodes = _connect(config, shells, standbys, echo, old_key, salts)
        echo("2/4  Making new keys")
        keys = _load_or_create_keys(config, pending)
        echo("3/4  Installing them, and restarting all agents at once")
        with machine.ignoring(signal.SIGINT, signal.SIGTERM):
            failed = _distribute_keys(settings, config, keys, nodes, standbys)
    if failed:
        lines = "".join(f"{name}: {reason}\n" for name, reason in failed.items())
        raise Refused(f"{lines}the others have their new keys. Run this again, with --skip for what stays out of reach")
    (pending / "old.key").unlink()
    shutil.rmtree(pending)
    echo("4/4  Waiting for the nodes")
    missing = live.wait_for_nodes(config, nodes, echo)
    _print_next_steps(settings, config, sorted(skipped & hosts.keys()), sorted(skipped - hosts.keys()), echo)
    if missing:
        echo(f"Not back yet: {', '.join(missing)}. Run `sudo vagus-agent doctor` there to see why.")
    return not missing


def receive(settings: Path, data: bytes) -> None:
    """Install the keys that `rotate` sent to this standby controller's machine. Leave the controller stopped."""
    config = _load_checked(settings)
    try:
        keys = from_json(data, FleetKeys)
    except msgspec.MsgspecError as error:
        raise Refused(
            f"--receive is for another controller's rotate-keys, and this is not its input: {error}"
        ) from None
    if keys.fleet != config.fleet:
        raise Refused(f"this is a controller of fleet {config.fleet}")
    machine.stop(CONTROLLER)
    _install(settings, config, keys)


def _load_checked(settings: Path) -> Config:
    config = load(settings)
    if is_managed_by_ansible(settings.parent):
        raise Refused("Ansible manages this fleet's keys: run `ansible-playbook rotate-keys.yml`")
    if not (settings.parent / "broker/ca.key").exists():
        raise Refused("vagus did not set up this fleet's broker: see docs/maintenance.md#change-keys-without-ansible")
    if not authority.certificate_hosts((settings.parent / "broker/certificate.pem").read_text()):
        raise Refused(
            f"{settings.parent}/broker/certificate.pem is damaged: `sudo vagus-controller provision` makes one"
        )
    return config


def _own_node(config: Config) -> str:
    """Return the name of the fleet's node on this machine, or "" if there is none."""
    with suppress(ConfigError):
        agent_settings = read_toml(Path(_AGENT_SETTINGS))
        if agent_settings.get("fleet") == config.fleet:
            return str(agent_settings.get("node"))
    return ""


def _require_idle_fleet(config: Config) -> None:
    try:
        fleet = live.fetch_fleet(config)
    except Refused as refused:
        raise Refused(f"nothing was changed: {refused}. To change the keys anyway, add --force") from None
    moved = [pair.name for pair in fleet.pairs if pair.paths and pair.assigned != pair.paths[0].path]
    if moved or fleet.pauses:
        reason = f"{', '.join(moved)} is on the backup" if moved else "failover is paused"
        raise Refused(f"nothing was changed: {reason}. Wait until that is over, or add --force")


def _connect(
    config: Config,
    shells: Mapping[str, RootShell],
    standbys: Mapping[str, RootShell],
    echo: Printer,
    old_key: bytes,
    salts: Mapping[str, str],
) -> dict[str, _RemoteNode]:
    """Connect to every node and standby controller, and verify that each is the expected machine.

    A host name could resolve to the wrong machine, and such a machine must not receive any key. Connections are opened
    one at a time, because ssh may prompt the user.
    """
    nodes, failed = {}, {}
    for name, shell in (*shells.items(), *standbys.items()):
        echo(f"     {name}")
        try:
            if name in shells:
                nodes[name] = _RemoteNode(
                    shell, _roster_file(shell, config.fleet, name), node_key(old_key, name, salts.get(name, ""))
                )
                if salts.get(name):
                    _require_node_key(
                        shell,
                        name,
                        {nodes[name].old_key, node_key(load_fleet_key(config), name)} - {node_key(old_key, name)},
                    )
            elif _read_remote_settings(shell, "/etc/vagus/controller.toml").get("fleet") != config.fleet:
                raise Refused(f"that machine is no controller of fleet {config.fleet}")
        except Refused as refused:
            failed[name] = refused
    if failed:
        lines = "".join(f"{name}: {reason}\n" for name, reason in failed.items())
        raise Refused(
            f"{lines}nothing was changed. Log in as another user with --ssh-user, or leave machines out with --skip or "
            "--no-ssh and bring them their keys yourself"
        )
    return nodes


def _require_node_key(shell: RootShell, name: str, keys: Collection[bytes]) -> None:
    """Refuse a machine that has none of the `keys`. A replaced machine may still answer to the node's host name."""
    if _read_remote_settings(shell, _AGENT_FILES[0]).get("node") not in [key.hex() for key in keys]:
        raise Refused(f"that machine has the keys of an earlier node {name}, which was removed or replaced")


def _read_remote_settings(shell: RootShell, path: str) -> dict[str, object]:
    try:
        return tomllib.loads(text.decode(shell.run(f"cat {path}")))
    except (text.UnusableFile, ValueError, RecursionError) as error:
        raise Refused(f"its {path} cannot be read: {error}") from None


def _roster_file(shell: RootShell, fleet: str, name: str) -> str:
    agent_settings = _read_remote_settings(shell, _AGENT_SETTINGS)
    if (agent_settings.get("fleet"), agent_settings.get("node")) != (fleet, name):
        raise Refused(f"that machine is node {agent_settings.get('node')} of fleet {agent_settings.get('fleet')}")
    mqtt = agent_settings.get("mqtt")
    files = (
        agent_settings.get("keys_file"),
        *(mqtt.get(key) for key in ("password_file", "ca_file") if isinstance(mqtt, dict)),
    )
    if files != _AGENT_FILES:
        raise Refused(f"its keys are not in {', '.join(_AGENT_FILES)}")
    return f"{agent_settings.get('state_dir', '/var/lib/vagus-agent')}/roster.json"


def _load_or_create_keys(config: Config, folder: Path) -> FleetKeys:
    """Return the new keys.

    If an interrupted rotation left new keys in `folder`, reuse those keys. Otherwise create new keys.
    """
    if not (folder / "old.key").exists():
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(mode=0o700)
        for part, content in authority.create_ca().items():
            durable.write(folder / part, content.encode())
        durable.write(folder / "fleet.key", secrets.token_hex(KEY_BYTES).encode())
        # Write old.key last, because its presence marks the folder as complete.
        durable.write(folder / "old.key", load_fleet_key(config).hex().encode())
    contents = ((folder / name).read_text() for name in ("fleet.key", "certificate", "key"))
    return FleetKeys(config.fleet, *contents)


def _distribute_keys(
    settings: Path,
    config: Config,
    keys: FleetKeys,
    nodes: Mapping[str, _RemoteNode],
    standbys: Mapping[str, RootShell],
) -> dict[str, str]:
    """Install the new keys on all machines. Return the error message for each machine that failed.

    For a short time, some agents have the old keys and others have the new keys. All controllers are stopped during
    that time.
    """
    new_key = bytes.fromhex(keys.fleet_key)

    def to_standby(address: str) -> None:
        standbys[address].run(
            "/opt/vagus/current/bin/vagus-controller rotate-keys --receive", msgspec.json.encode(keys)
        )

    def to_node(name: str) -> None:
        shell, file = nodes[name].shell, shlex.quote(nodes[name].roster_file)
        shell.run("tar -x -m -C / && sync -f /etc/vagus", (settings.parent / f"nodes/{name}.tar").read_bytes())
        # Re-sign the agent's saved roster (its list of fleet members) with the new key, so that the agent keeps its
        # peers and routes across the restart.
        roster = open_roster(shell.run(f"cat {file} 2>/dev/null || true"), nodes[name].old_key, config.fleet, name)
        if isinstance(roster, Roster):
            shell.run(f"runuser -u vagus-agent -- tee {file} >/dev/null", seal_roster(roster, node_key(new_key, name)))

    try:
        machine.stop(CONTROLLER)
        failed = _run_parallel(standbys, to_standby)
        _install(settings, config, keys)
        failed |= _run_parallel(nodes, to_node)
        ready = nodes.keys() - failed.keys()
        failed |= _run_parallel(ready, lambda name: nodes[name].shell.run("systemctl restart vagus-agent"))
    finally:
        try:
            machine.systemctl("start", BROKER, CONTROLLER)
        finally:
            start = f"systemctl start {BROKER} {CONTROLLER}"
            restarted = _run_parallel(standbys, lambda address: standbys[address].run(start))
    return restarted | failed


def _run_parallel(names: Collection[str], work: Callable[[str], object]) -> dict[str, str]:
    def attempt(name: str) -> str:
        try:
            work(name)
        except Refused as refused:
            return str(refused)
        return ""

    with ThreadPoolExecutor(_MAX_PARALLEL) as pool:
        return {name: reason for name, reason in zip(names, pool.map(attempt, names), strict=True) if reason}


def _install(settings: Path, config: Config, keys: FleetKeys) -> None:
    broker = settings.parent / "broker"
    names = authority.certificate_hosts((broker / "certificate.pem").read_text())
    durable.write(broker / "ca.pem", keys.authority.encode(), 0o644)
    durable.write(broker / "ca.key", keys.authority_key.encode(), 0o600)
    key_file = Path(config.fleet_key_file)
    durable.write(key_file, f"{keys.fleet_key}\n".encode(), os.stat(key_file).st_mode & 0o777)
    # Delete the TLS credentials that the old certificate authority signed. `provision` creates new ones.
    (broker / "key.pem").unlink(missing_ok=True)
    if config.join is not None:
        Path(config.join.certificate_file).unlink(missing_ok=True)
    with exclusive(settings.parent):
        provision(config, settings.parent, names, lambda _: None)
    machine.stop(BROKER)
    # Drop the broker's retained messages, which are signed with the old key.
    machine.BROKER_DATABASE.unlink(missing_ok=True)
    machine.systemctl("start", BROKER)


def _print_next_steps(settings: Path, config: Config, nodes: list[str], standbys: list[str], echo: Printer) -> None:
    echo("The keys are changed. Unused lines no longer work, and older backups lack these keys: make a new backup.")
    if nodes:
        echo(
            f"Locked out until they get their keys: {', '.join(nodes)}. Copy {settings.parent}/nodes/NODE.tar to each:"
        )
        echo("  sudo tar -x -C / -f NODE.tar && sudo systemctl restart vagus-agent")
    for address in standbys:
        echo(
            f"Make the controller at {address} again: `sudo vagus-controller standby add`, "
            "then `restore --force` there."
        )
    if config.home_assistant.enabled:
        echo(f"Home Assistant needs {settings.parent}/broker/homeassistant-password and {config.mqtt.ca_file} again.")
