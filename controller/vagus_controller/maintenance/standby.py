"""`vagus-controller standby`: adds or removes a second controller with its own broker.

`join.brokers` lists the controllers' addresses, in the same order on each controller. Nodes receive the list with their
roster, and all use the first broker that answers.
"""

from __future__ import annotations

from pathlib import Path

from vagus_controller.config import Config, Join
from vagus_controller.joining import registry_file
from vagus_controller.joining.provision import Say, is_ansibles
from vagus_controller.maintenance import live, machine
from vagus_controller.maintenance.backup import back_up
from vagus_controller.models.records import Refused
from vagus_controller.settings.loader import load
from vagus_install.machine import CONTROLLER
from vagus_install.toml_text import edited
from vagus_runtime.settings import read_text


def add(settings: Path, address: str, file: Path, say: Say) -> None:
    config, join = _checked(settings)
    address = machine.checked_address(address, join)
    if address == join.address:
        raise Refused(f"{address} is this controller's own address: name the standby's")
    brokers = list(dict.fromkeys((*(join.brokers or (join.address,)), address)))
    former = [each for each in join.former_brokers if each != address]
    ours = edited(read_text(settings), "join", {"brokers": brokers, "former_brokers": former or None})
    name = standby_name(address)
    if name in (config.name, *config.nodes) or registry_file.read(config.http.accounts).find(name):
        raise Refused(f"the standby would be named {name}, and that name is taken: remove that node first")
    theirs = edited(edited(ours, "join", {"address": address}), "", {"name": name})
    back_up(settings, file, say, standby_settings=theirs)
    _apply(settings, ours, say)
    say(f"Nodes now also know the broker at {address}. To start the standby,")
    say("copy the file there, install the release, and run in the release's folder:")
    say(f"  vagus-controller restore {file}")
    _say_others(join, address, "add", say)


def remove(settings: Path, address: str, say: Say) -> None:
    _, join = _checked(settings)
    address = machine.checked_address(address)
    if address == join.address:
        raise Refused(f"{address} is this controller's own address: run this on the controller that stays")
    if address not in (*join.brokers, *join.former_brokers):
        others = ", ".join(each for each in join.brokers if each != join.address) or "none"
        raise Refused(f"there is no controller at {address}; the others are: {others}")
    brokers = [each for each in join.brokers if each != address]
    former = list(dict.fromkeys((*join.former_brokers, address)))
    _apply(settings, edited(read_text(settings), "join", {"brokers": brokers, "former_brokers": former}), say)
    say(f"Nodes no longer use {address}. That machine still has all keys: uninstall it, or change the keys.")
    _say_others(join, address, "remove", say)


def standby_name(address: str) -> str:
    """Derive a unique controller name from `address`. Leader election fails if two controllers share a name."""
    parts = "".join(letter if letter.isalnum() else " " for letter in address).split()
    return "-".join(("standby", *parts))[:63].rstrip("-")


def _checked(settings: Path) -> tuple[Config, Join]:
    config = load(settings)
    if is_ansibles(settings.parent):
        raise Refused("Ansible manages this controller: change vagus_controllers in the inventory, and run site.yml")
    if config.join is None:
        raise Refused(f"{settings} has no table [join]: see docs/maintenance.md#add-a-standby-controller")
    return config, config.join


def _apply(settings: Path, text: str, say: Say) -> None:
    machine.write_settings(settings, text)
    say("Restarting the controller, which moves no traffic")
    machine.systemctl("restart", CONTROLLER)
    live.started(load(settings))


def _say_others(join: Join, address: str, action: str, say: Say) -> None:
    if others := [each for each in join.brokers if each not in (join.address, address)]:
        say(f"Also run the same `standby {action}` on {' and '.join(others)}.")
