"""`vagus-controller standby`: adds or removes a second controller with its own broker.

The setting `join.brokers` lists the addresses of all controllers. The order is the same on each controller. Nodes
receive these addresses together with the list of fleet members. Each node uses the first broker in the list that
answers.
"""

from __future__ import annotations

from pathlib import Path

from vagus_controller.config import Config, JoinConfig
from vagus_controller.joining import registry_file
from vagus_controller.joining.provision import Printer, is_managed_by_ansible
from vagus_controller.maintenance import live, machine
from vagus_controller.maintenance.backup import back_up
from vagus_controller.models.records import Refused
from vagus_controller.settings.loader import load
from vagus_install import docker
from vagus_install.machine import CONTROLLER
from vagus_install.toml_text import set_values
from vagus_runtime.settings import read_text


def add(settings: Path, address: str, file: Path, echo: Printer) -> None:
    config, join = _load_checked(settings)
    address = machine.validate_address(address, join)
    if address == join.address:
        raise Refused(f"{address} is this controller's own address: name the standby's")
    brokers = list(dict.fromkeys((*(join.brokers or (join.address,)), address)))
    former = [host for host in join.former_brokers if host != address]
    own_settings = set_values(read_text(settings), "join", {"brokers": brokers, "former_brokers": former or None})
    name = standby_name(address)
    if name in (config.name, *config.nodes) or registry_file.read(config.http.accounts).find(name):
        raise Refused(f"the standby would be named {name}, and that name is taken: remove that node first")
    standby_settings = set_values(set_values(own_settings, "join", {"address": address}), "", {"name": name})
    back_up(settings, file, echo, standby_settings=standby_settings)
    _apply(settings, own_settings, echo)
    echo(f"Nodes now also know the broker at {address}. To start the standby,")
    if docker.is_inside():
        echo("restore the file there with --force: see docs/reference/docker.md#restore")
    else:
        echo("copy the file there, install the release, and run in the release's folder:")
        echo(f"  sudo vagus-controller restore {file}")
    _mention_other_controllers(join, address, "add", echo)


def remove(settings: Path, address: str, echo: Printer) -> None:
    _, join = _load_checked(settings)
    address = machine.validate_address(address)
    if address == join.address:
        raise Refused(f"{address} is this controller's own address: run this on the controller that stays")
    if address not in (*join.brokers, *join.former_brokers):
        others = ", ".join(host for host in join.brokers if host != join.address) or "none"
        raise Refused(f"there is no controller at {address}; the others are: {others}")
    brokers = [host for host in join.brokers if host != address]
    former = list(dict.fromkeys((*join.former_brokers, address)))
    _apply(settings, set_values(read_text(settings), "join", {"brokers": brokers, "former_brokers": former}), echo)
    echo(f"Nodes no longer use {address}. That machine still has all keys: uninstall it, or change the keys.")
    _mention_other_controllers(join, address, "remove", echo)


def standby_name(address: str) -> str:
    """Derive a unique controller name from `address`. Leader election fails if two controllers share a name."""
    parts = "".join(char if char.isalnum() else " " for char in address).split()
    return "-".join(("standby", *parts))[:63].rstrip("-")


def _load_checked(settings: Path) -> tuple[Config, JoinConfig]:
    config = load(settings)
    if is_managed_by_ansible(settings.parent):
        raise Refused("Ansible manages this controller: change vagus_controllers in the inventory, and run site.yml")
    if config.join is None:
        raise Refused(f"{settings} has no table [join]: see docs/maintenance.md#add-a-standby-controller")
    return config, config.join


def _apply(settings: Path, text: str, echo: Printer) -> None:
    machine.write_settings(settings, text)
    echo("Restarting the controller, which moves no traffic")
    machine.systemctl("restart", CONTROLLER)
    live.wait_until_started(load(settings))


def _mention_other_controllers(join: JoinConfig, address: str, action: str, echo: Printer) -> None:
    if others := [host for host in join.brokers if host not in (join.address, address)]:
        echo(f"Also run the same `standby {action}` on {' and '.join(others)}.")
