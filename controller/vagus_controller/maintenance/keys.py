"""`vagus-controller rotate-keys`: replaces the fleet key, the certificate authority and everything derived from them.

Keys are sent over ssh, never through the broker, where anyone with the old keys could read them. The new keys stay in a
separate folder until every machine has them, so that an interrupted rotation resumes with the same keys.
"""

from __future__ import annotations

import os
import secrets
import shlex
import shutil
import tempfile
import tomllib
from collections.abc import Callable, Collection, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from vagus_controller.config import Config
from vagus_controller.joining import registry_file
from vagus_controller.joining.provision import Say, is_ansibles, provision
from vagus_controller.maintenance import live, machine
from vagus_controller.maintenance.remote import Shell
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
# The paths to which a node's key archive unpacks its keys, MQTT password and CA certificate.
_AGENT_FILES: Final = ("/etc/vagus/agent/keys.toml", "/etc/vagus/agent/mqtt-password", "/etc/vagus/ca.pem")
_AT_ONCE: Final = 128


class Keys(msgspec.Struct, frozen=True):
    fleet: str
    fleet_key: str
    authority: str
    authority_key: str


class _Node(NamedTuple):
    shell: Shell
    roster_file: str


def pending_folder(settings: Path) -> Path:
    return settings.parent / ".new-keys"


def rotate(settings: Path, say: Say, *, user: str | None, skip: Collection[str], force: bool) -> bool:
    """Rotate all keys, and return whether every node that was not skipped is reporting again.

    `user` is the ssh login; None skips all other machines. Raises `Refused`, `ConfigError` and `OSError`.
    """
    config, pending = _checked(settings), pending_folder(settings)
    added = registry_file.read(config.http.accounts).nodes if config.join is not None else ()
    hosts = {name: [name] for name in config.nodes}
    hosts |= {entry.name: [entry.name, *entry.addresses[:1]] for entry in added if entry.joined_at is not None}
    others = [each for each in config.join.brokers if each != config.join.address] if config.join is not None else []
    if unknown := sorted(set(skip) - {*hosts, *others}):
        raise Refused(f"--skip {unknown[0]}: no such node or standby; there are {', '.join((*hosts, *others))}")
    own = _own_node(config)
    skipped = {*skip, *((each for each in (*hosts, *others) if each != own) if user is None else ())}
    if pending.exists():
        say("Continuing the key change that was interrupted")
    elif not force:
        _check_calm(config)
    with ExitStack() as stack:
        sockets = Path(stack.enter_context(tempfile.TemporaryDirectory()))

        def shell(names: list[str]) -> Shell:
            made = Shell(names, user or "", sockets)
            stack.callback(made.close)
            return made

        say("1/4  Connecting")
        shells = {name: shell([] if name == own else each) for name, each in hosts.items() if name not in skipped}
        standbys = {address: shell([address]) for address in others if address not in skipped}
        nodes = _connect(config, shells, standbys, say)
        say("2/4  Making new keys")
        keys, old = _pending(config, pending)
        say("3/4  Installing them, and restarting all agents at once")
        failed = _switch(settings, config, keys, old, nodes, standbys)
    if failed:
        lines = "".join(f"{name}: {why}\n" for name, why in failed.items())
        raise Refused(f"{lines}the others have their new keys. Run this again, with --skip for what stays out of reach")
    (pending / "old.key").unlink()
    shutil.rmtree(pending)
    say("4/4  Waiting for the nodes")
    missing = live.wait_for(config, nodes, say)
    _conclude(settings, config, sorted(skipped & hosts.keys()), sorted(skipped - hosts.keys()), say)
    if missing:
        say(f"Not back yet: {', '.join(missing)}. `vagus-agent doctor` on a node shows why.")
    return not missing


def receive(settings: Path, data: bytes) -> None:
    """Install the keys that `rotate` sent to this standby, and leave its controller stopped."""
    config = _checked(settings)
    try:
        keys = from_json(data, Keys)
    except msgspec.MsgspecError as error:
        raise Refused(
            f"--receive is for another controller's rotate-keys, and this is not its input: {error}"
        ) from None
    if keys.fleet != config.fleet:
        raise Refused(f"this is a controller of fleet {config.fleet}")
    machine.stop(CONTROLLER)
    _install(settings, config, keys)


def _checked(settings: Path) -> Config:
    config = load(settings)
    if is_ansibles(settings.parent):
        raise Refused("Ansible manages this fleet's keys: run `ansible-playbook rotate-keys.yml`")
    if not (settings.parent / "broker/ca.key").exists():
        raise Refused("vagus did not set up this fleet's broker: see docs/maintenance.md#change-keys-without-ansible")
    if not authority.hosts_of((settings.parent / "broker/certificate.pem").read_text()):
        raise Refused(f"{settings.parent}/broker/certificate.pem is damaged: `vagus-controller provision` makes one")
    return config


def _own_node(config: Config) -> str:
    """Return the name of the fleet's node on this machine, or "" if there is none."""
    with suppress(ConfigError):
        own = read_toml(Path(_AGENT_SETTINGS))
        if own.get("fleet") == config.fleet:
            return str(own.get("node"))
    return ""


def _check_calm(config: Config) -> None:
    try:
        fleet = live.fleet(config)
    except Refused as refused:
        raise Refused(f"nothing was changed: {refused}. To change the keys anyway, add --force") from None
    moved = [pair.name for pair in fleet.pairs if pair.paths and pair.assigned != pair.paths[0].path]
    if moved or fleet.pauses:
        why = f"{', '.join(moved)} is off primary" if moved else "failover is paused"
        raise Refused(f"nothing was changed: {why}. Wait until that is over, or add --force")


def _connect(config: Config, shells: Mapping[str, Shell], standbys: Mapping[str, Shell], say: Say) -> dict[str, _Node]:
    """Connect to every node and standby, and verify that each is the expected machine.

    A host name may resolve to another machine, which must not get any key. Connections are opened one at a time,
    because ssh may prompt the user.
    """
    nodes, failed = {}, {}
    for name, shell in (*shells.items(), *standbys.items()):
        say(f"     {name}")
        try:
            if name in shells:
                nodes[name] = _Node(shell, _roster_file(shell, config.fleet, name))
            elif _settings_of(shell, "/etc/vagus/controller.toml").get("fleet") != config.fleet:
                raise Refused(f"that machine is no controller of fleet {config.fleet}")
        except Refused as refused:
            failed[name] = refused
    if failed:
        lines = "".join(f"{name}: {why}\n" for name, why in failed.items())
        raise Refused(
            f"{lines}nothing was changed. Log in as another user with --ssh-user, or leave machines out with --skip or "
            "--no-ssh and bring them their keys yourself"
        )
    return nodes


def _settings_of(shell: Shell, path: str) -> dict[str, object]:
    try:
        return tomllib.loads(text.decode(shell.run(f"cat {path}")))
    except (text.Unusable, ValueError, RecursionError) as error:
        raise Refused(f"its {path} cannot be read: {error}") from None


def _roster_file(shell: Shell, fleet: str, name: str) -> str:
    found = _settings_of(shell, _AGENT_SETTINGS)
    if (found.get("fleet"), found.get("node")) != (fleet, name):
        raise Refused(f"that machine is node {found.get('node')} of fleet {found.get('fleet')}")
    mqtt = found.get("mqtt")
    files = (found.get("keys_file"), *(mqtt.get(key) for key in ("password_file", "ca_file") if isinstance(mqtt, dict)))
    if files != _AGENT_FILES:
        raise Refused(f"its keys are not in {', '.join(_AGENT_FILES)}")
    return f"{found.get('state_dir', '/var/lib/vagus-agent')}/roster.json"


def _pending(config: Config, folder: Path) -> tuple[Keys, bytes]:
    """Return the new keys and the old fleet key, creating the new keys unless an interrupted rotation left them."""
    if not (folder / "old.key").exists():
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(mode=0o700)
        for part, content in authority.authority().items():
            durable.write(folder / part, content.encode())
        durable.write(folder / "fleet.key", secrets.token_hex(KEY_BYTES).encode())
        # Write old.key last, because its presence marks the folder as complete.
        durable.write(folder / "old.key", load_fleet_key(config).hex().encode())
    made = ((folder / name).read_text() for name in ("fleet.key", "certificate", "key"))
    return Keys(config.fleet, *made), read_fleet_key(folder / "old.key")


def _switch(
    settings: Path, config: Config, keys: Keys, old: bytes, nodes: Mapping[str, _Node], standbys: Mapping[str, Shell]
) -> dict[str, str]:
    """Install the new keys on all machines, and return the error message for each machine that failed.

    All controllers are stopped while some agents have the old keys and others the new ones.
    """
    new = bytes.fromhex(keys.fleet_key)

    def to_standby(address: str) -> None:
        standbys[address].run(
            "/opt/vagus/current/bin/vagus-controller rotate-keys --receive", msgspec.json.encode(keys)
        )

    def to_node(name: str) -> None:
        shell, file = nodes[name].shell, shlex.quote(nodes[name].roster_file)
        shell.run("tar -x -m -C / && sync -f /etc/vagus", (settings.parent / f"nodes/{name}.tar").read_bytes())
        # Re-sign the saved roster with the new key, so that the agent keeps its peers and routes across the restart.
        roster = open_roster(shell.run(f"cat {file} 2>/dev/null || true"), node_key(old, name), config.fleet, name)
        if isinstance(roster, Roster):
            shell.run(f"runuser -u vagus-agent -- tee {file} >/dev/null", seal_roster(roster, node_key(new, name)))

    machine.stop(CONTROLLER)
    try:
        failed = _on_each(standbys, to_standby)
        _install(settings, config, keys)
        failed |= _on_each(nodes, to_node)
        ready = nodes.keys() - failed.keys()
        failed |= _on_each(ready, lambda name: nodes[name].shell.run("systemctl restart vagus-agent"))
    finally:
        machine.systemctl("start", BROKER, CONTROLLER)
        restarted = _on_each(standbys, lambda address: standbys[address].run(f"systemctl start {BROKER} {CONTROLLER}"))
    return restarted | failed


def _on_each(names: Collection[str], work: Callable[[str], object]) -> dict[str, str]:
    def attempt(name: str) -> str:
        try:
            work(name)
        except Refused as refused:
            return str(refused)
        return ""

    with ThreadPoolExecutor(_AT_ONCE) as pool:
        return {name: why for name, why in zip(names, pool.map(attempt, names), strict=True) if why}


def _install(settings: Path, config: Config, keys: Keys) -> None:
    broker = settings.parent / "broker"
    names = authority.hosts_of((broker / "certificate.pem").read_text())
    durable.write(broker / "ca.pem", keys.authority.encode(), 0o644)
    durable.write(broker / "ca.key", keys.authority_key.encode(), 0o600)
    key_file = Path(config.fleet_key_file)
    durable.write(key_file, f"{keys.fleet_key}\n".encode(), os.stat(key_file).st_mode & 0o777)
    # Delete the server keys that the old authority certified; `provision` creates new ones.
    (broker / "key.pem").unlink(missing_ok=True)
    if config.join is not None:
        Path(config.join.certificate_file).unlink(missing_ok=True)
    provision(config, settings.parent, names, lambda _: None)
    machine.stop(BROKER)
    # Drop the broker's retained messages, which are signed with the old key.
    machine.BROKER_DATABASE.unlink(missing_ok=True)
    machine.systemctl("start", BROKER)


def _conclude(settings: Path, config: Config, nodes: list[str], standbys: list[str], say: Say) -> None:
    say("The keys are changed. Older backups and unused lines no longer work: make a new backup.")
    if nodes:
        say(f"Locked out until they get their keys: {', '.join(nodes)}. Copy {settings.parent}/nodes/NODE.tar to each:")
        say("  sudo tar -x -C / -f NODE.tar && sudo systemctl restart vagus-agent")
    for address in standbys:
        say(f"Make the controller at {address} again: `vagus-controller standby add`, then `restore --force` there.")
    if config.home_assistant.enabled:
        say(f"Home Assistant needs {settings.parent}/broker/homeassistant-password and {config.mqtt.ca_file} again.")
