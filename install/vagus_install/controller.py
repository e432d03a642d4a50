"""`vagus-controller setup`: a controller with its broker on this machine."""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Sequence
from ipaddress import ip_network
from pathlib import Path
from typing import Final, NamedTuple

from vagus_controller.config import Config
from vagus_controller.config_file import load
from vagus_controller.joining.settings import INTERFACE, TAILSCALE
from vagus_install import authority, consent, mosquitto, outside, plans, survey
from vagus_install.apply import Run
from vagus_install.machine import BROKER, CONTROLLER, CONTROLLER_TOML, Broker, Controller, Failed, Found
from vagus_install.provision import Say, is_ansibles, provision
from vagus_install.system import System
from vagus_protocol.topics import NAME_RULE, is_name

_PACKAGES: Final = ("mosquitto", "openssl")

_SETTINGS: Final = """\
# Made by `vagus-controller setup`, and yours since. All that may be set: vagus-controller example controller.toml
fleet = "{fleet}"
name = "brain"
fleet_key_file = "/etc/vagus/controller/fleet.key"

[mqtt]
username = "controller"
password_file = "/etc/vagus/controller/mqtt-password"
ca_file = "/etc/vagus/ca.pem"

[[mqtt.brokers]]
host = "127.0.0.1"
port = {broker_port}
tls = true

# Nodes are added on the page, or by `vagusctl nodes add NAME`.
[join]
address = "{address}"
{join}"""


class Fleet(NamedTuple):
    """A new fleet whose nodes join by a line. `address`: where they reach this machine; `keep`: they keep their
    Tailscale addresses; `backup_network`: "" for the first that is free here."""

    name: str
    address: str
    keep: bool = False
    backup_network: str = ""


def set_up(
    fleet: Fleet | None, brokers: Sequence[str], release: Path, settings: Path, say: Say, ask: consent.Ask
) -> None:
    """`fleet`: None for the one that `settings` describe. `brokers`: where nodes look for the broker, if not at
    join.address. `release`: the folder that nodes install from. What an earlier run has left is used. Raises Failed,
    ConfigError and OSError."""
    system = System()
    _check(system, settings)
    run, shipped = Run(system, say=say), system.shipped()
    if fleet is not None and not settings.exists():
        _check_release(release)
        text = new_settings(fleet, survey.networks(system, [INTERFACE]), survey.ports(system, "tcp"))
        run.validate(CONTROLLER, CONTROLLER_TOML, text)
        described = plans.controller(Controller(text), shipped, Found())
        files = [each._replace(path=str(settings)) for each in described.files if each.path == CONTROLLER_TOML]
        run.apply(described._replace(files=files, units=()))
    config = load(settings)
    if fleet is not None:
        _check_same(fleet, config, settings)
    join = config.join
    if join is not None:
        if join.keep_addresses:
            say("nodes keep their Tailscale addresses")
        else:
            say("nodes get new service addresses; a cluster that runs on Tailscale's addresses needs --keep-addresses")
        if fleet is not None or (release / "SHA256SUMS").exists():
            _check_release(release)
            _offer(release, Path(join.release))
            say(f"{join.release}: the release that new nodes install")
    for user in (BROKER, CONTROLLER):
        run.add_user(user)
    port = join.broker_port if join is not None else config.mqtt.brokers[0].port
    broker = plans.broker(Broker(settings=mosquitto.settings(port=port), unit=shipped[f"{BROKER}.service"]))
    run.apply(broker._replace(units=()), wait=BROKER)
    provision(config, settings.parent, brokers, say)
    run.apply(broker, reload=[BROKER])
    plan = plans.controller(Controller("", joins=join is not None), shipped, Found(survey.backs_off(system)))
    # Its release or its settings may be newer than the process.
    run.apply(plan, restart=[CONTROLLER])
    if firewall := survey.firewall(system):
        ports = {"the broker": port} | ({"the join line": join.port} if join is not None else {})
        steps = [outside.open_port(firewall, f"{number}/tcp", what) for what, number in ports.items()]
        for note in consent.carry_out(run, steps, ask):
            say(f"To do: {note}")
    # The release must survive a power cut.
    os.sync()
    say("broker and controller are running")


def new_settings(fleet: Fleet, used: Sequence[survey.Used], ports: set[int]) -> str:
    """controller.toml, with networks and ports that are free on this machine."""
    if not is_name(fleet.name):
        raise Failed(f"nothing was changed: {fleet.name!r} cannot be a fleet's name: {NAME_RULE}")
    authority.require([fleet.address])
    if 8118 in ports:
        raise Failed(
            "nothing was changed: another program has TCP port 8118, which the web page needs. Stop it, or choose "
            "another http.port: docs/install.md#install-by-hand"
        )
    join: dict[str, object] = {"keep_addresses": True} if fleet.keep else {}
    join["service_networks"] = TAILSCALE if fleet.keep else _free(99, used)
    join["backup_networks"] = [fleet.backup_network, "fd88::/64"] if fleet.backup_network else _free(88, used)
    free = {usual: next(port for port in range(usual, 65536) if port not in ports) for usual in (8883, 8119)}
    join |= {key: free[usual] for key, usual in (("broker_port", 8883), ("port", 8119)) if free[usual] != usual}
    lines = "".join(f"{key} = {json.dumps(value)}\n" for key, value in join.items())
    return _SETTINGS.format(fleet=fleet.name, address=fleet.address, broker_port=free[8883], join=lines)


def _free(usual: int, used: Sequence[survey.Used]) -> list[str]:
    """10.N.0.0/24 and fdN::/64, counting down from the usual N; then a corner of 172.16.0.0/12."""
    numbers = range(usual, usual - 8, -1)
    candidates = (
        [*(f"10.{n}.0.0/24" for n in numbers), *(f"172.30.{n}.0/24" for n in numbers)],
        [f"fd{n}::/64" for n in numbers],
    )
    free = [[each for each in family if not outside.overlaps([ip_network(each)], used)] for family in candidates]
    if not free[0]:
        raise Failed(f"nothing was changed: this machine uses all of {', '.join(candidates[0])}: see [join]")
    return [family[0] for family in free if family]


def _check(system: System, settings: Path) -> None:
    system.require_root_and_systemd()
    if missing := [name for name in _PACKAGES if not system.has(name)]:
        raise Failed(f"not installed: {', '.join(missing)}; apt-get install -y {' '.join(missing)}")
    if is_ansibles(settings.parent):
        raise Failed("nothing was changed: Ansible set this machine up: change the inventory and run site.yml")


def _check_release(release: Path) -> None:
    if not (release / "SHA256SUMS").exists():
        raise Failed(f"{release} is not a vagus release: pass the release directory with --release")


def _check_same(fleet: Fleet, config: Config, settings: Path) -> None:
    join = config.join
    if join is None or (config.fleet, join.address) != (fleet.name, fleet.address):
        raise Failed(f"{settings} already exists, with another fleet or address: edit that file instead")
    if fleet.backup_network and fleet.backup_network not in map(str, join.backup_networks):
        raise Failed(f"{settings} already exists, with another backup network: change join.backup_networks there")
    if fleet.keep and not join.keep_addresses:
        raise Failed(
            f"{settings} already exists, for a fleet with service addresses. Leave out --keep-addresses or, if no "
            "node has joined yet, delete that file"
        )


def _offer(release: Path, target: Path) -> None:
    """All or nothing: a node may be reading there."""
    partial = target.with_name(f".{target.name}.new")
    shutil.rmtree(partial, ignore_errors=True)
    shutil.copytree(release, partial)
    for path in (partial, *partial.rglob("*")):
        path.chmod(0o755 if path.is_dir() else 0o644)
    shutil.rmtree(target, ignore_errors=True)
    partial.replace(target)
