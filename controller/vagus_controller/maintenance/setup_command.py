"""Implements `vagus-controller setup`: turns the user's answers into a plan, lists the plan, and carries it out."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

from vagus_controller.config import Config
from vagus_controller.joining.provision import Printer
from vagus_controller.joining.settings import INTERFACE
from vagus_controller.maintenance import first_node, live, machine, own_address, page_access, setup, setup_text
from vagus_controller.maintenance.fleet_settings import FleetOptions, changed_settings, needs_new_nodes, new_settings
from vagus_controller.settings.loader import load
from vagus_install import apparmor, consent, docker, survey
from vagus_install.apply import InstallRun
from vagus_install.machine import AGENT_TOML, InstallError
from vagus_install.system import LocalSystem
from vagus_protocol.tailscale import needs_tailscale
from vagus_runtime.settings import read_text

_FLEET: Final = "home"


class SetupAnswers(NamedTuple):
    """The command line of setup. An empty value keeps an earlier answer, or lets setup choose."""

    fleet: str = ""
    address: str = ""
    node: str = ""
    backup_network: str = ""
    keep_addresses: bool = False
    monitor_only: bool = False
    enable_failover: bool = False
    auto: bool = False
    yes: bool = False


class SetupPlan(NamedTuple):
    """What one run of setup does."""

    # The controller's current settings, or None on a new machine.
    before: Config | None
    # The controller's settings afterwards, and their text.
    after: Config
    text: str
    # The name under which this machine joins as a node, or "".
    node: str
    # The node that a failed setup has left behind and that does not fit the new answers, or "".
    stale_node: str = ""


def run(answers: SetupAnswers, brokers: Sequence[str], release: Path, settings: Path, echo: Printer) -> None:
    """Set up or update this machine. Raises `InstallError`, `Refused`, `ConfigError` and `OSError`."""
    system, ask = LocalSystem(), consent.make_ask(yes=answers.yes)
    setup.check_machine(system, settings)
    plan = make_plan(system, answers, settings, os.uname().nodename, ask)
    setup.check_listeners(system, plan.after)
    is_new = plan.before is None
    former_address = plan.before.join.address if plan.before and plan.before.join else ""
    if is_new or answers.fleet:
        setup.check_release(release)
    has_apparmor = bool(apparmor.profiles(system))
    echo(setup_text.changes(plan.before, plan.after, plan.node, plan.stale_node, has_apparmor=has_apparmor))
    _save(InstallRun(system), plan, settings)

    def confirm_tailnet(question: str) -> bool:
        # Only a new fleet defaults to yes. An upgrade must not expose a page that its operator has kept private.
        is_default = is_new and (answers.auto or (sys.stdout.isatty() and not answers.yes))
        return (answers.yes and answers.auto) or ask(question, is_default)

    def confirm_lan(question: str) -> bool:
        # Docker cannot ask at its start. Without Tailscale, its page goes to the LAN address that the user has given.
        is_only_way = docker.is_inside() and not page_access.tailscale_address(system)
        return ask(question, is_only_way and former_address != answers.address == own_address.home_address(system))

    brokers = brokers or _certificate_hosts(plan)
    setup.set_up(
        brokers,
        release,
        settings,
        echo,
        consent.make_confirm(yes=answers.yes),
        confirm_tailnet,
        confirm_lan,
    )
    config = load(settings)
    live.wait_until_started(config)
    if plan.node:
        echo(f"Setting up this machine as node {plan.node}")
        if not first_node.join(config, settings, plan.node, former_address, yes=answers.yes):
            raise InstallError(
                f"this machine did not become node {plan.node}: fix the problem above, and run this again. You can "
                "give other options"
            )
    echo("")
    if config.join is not None:
        is_behind_nat = own_address.is_behind_nat(system, config.join.address)
        own = first_node.own_entry(config)
        is_node = own is not None if docker.is_inside() else system.path(AGENT_TOML).exists()
        echo(setup_text.summary(config.fleet, config.join, own, is_node=is_node, is_behind_nat=is_behind_nat))
    echo(setup_text.NODES_FOLLOW if answers.enable_failover else page_access.instructions(system, config))
    if not is_new:
        live.print_upgrade_steps(config)


def make_plan(
    system: LocalSystem, answers: SetupAnswers, settings: Path, host_name: str, ask: consent.Ask
) -> SetupPlan:
    """Decide what to do, without changing anything. Raises `InstallError` and `ConfigError`."""
    name = first_node.node_name(answers.node, host_name)
    if settings.exists() or answers.enable_failover or not (answers.auto or answers.fleet):
        plan = _plan_update(system, answers, settings, host_name, ask)
        return plan._replace(node="", stale_node="") if docker.is_inside() else plan
    # A container cannot install an agent on its host.
    becomes_node = answers.auto and not docker.is_inside()
    if becomes_node:
        _tailscale_address(system)
    fleet = FleetOptions(
        answers.fleet or _FLEET,
        _address(system, answers, "", ask, monitor_only=answers.monitor_only),
        answers.keep_addresses or answers.auto or answers.monitor_only,
        answers.backup_network,
        answers.monitor_only,
    )
    text = new_settings(fleet, survey.networks(system, [INTERFACE]), survey.ports(system, "tcp"), name)
    return SetupPlan(None, _parse(text, settings), text, name if becomes_node else "")


def _plan_update(
    system: LocalSystem, answers: SetupAnswers, settings: Path, host_name: str, ask: consent.Ask
) -> SetupPlan:
    before, text = load(settings), read_text(settings)
    if (join := before.join) is None:
        if answers.address or answers.backup_network or answers.monitor_only or answers.enable_failover:
            raise InstallError(f"{settings} already exists, and has no [join] table: edit the settings files instead")
        return SetupPlan(before, before, text, "")
    monitor_only = answers.monitor_only or (join.monitor_only and not answers.enable_failover)
    keeps_address = monitor_only == join.monitor_only or not (monitor_only or needs_tailscale(join.address))
    fleet = FleetOptions(
        answers.fleet or before.fleet,
        _address(system, answers, join.address if keeps_address else "", ask, monitor_only=monitor_only),
        join.keep_addresses or answers.keep_addresses or monitor_only,
        answers.backup_network,
        monitor_only,
    )
    own, others, failed = first_node.own_entry(before), first_node.other_nodes(before), first_node.unfinished(settings)
    starts_over = needs_new_nodes(before, fleet)
    if starts_over and (nodes := others or ([own.name] if own and not failed else [])):
        raise InstallError(
            f"nothing was changed: {settings} already exists, and node {nodes[0]} has joined with {starts_over}. "
            "Leave out that option, or start again after `sudo vagus-controller uninstall`"
        )
    has_moved = fleet.address != join.address
    if has_moved and others and not answers.enable_failover:
        raise InstallError(
            f"nothing was changed: {settings} already exists, and node {others[0]} uses the address {join.address}. "
            "To change it, see docs/recipes/move-controller.md#change-the-controllers-address"
        )
    text = changed_settings(text, before, fleet, announce=bool(others))
    node = first_node.name_to_join(system, before, settings, answers.node, host_name) if answers.auto else failed
    if own is not None and not node and (has_moved or answers.enable_failover):
        node = own.name
    earlier = own.name if own else failed
    is_stale = node and (starts_over or node != earlier)
    return SetupPlan(before, _parse(text, settings), text, node, earlier if is_stale else "")


def _address(system: LocalSystem, answers: SetupAnswers, current: str, ask: consent.Ask, *, monitor_only: bool) -> str:
    if monitor_only:
        return answers.address or current or _tailscale_address(system)
    is_checked = answers.auto or answers.enable_failover
    if is_checked and answers.address != current and needs_tailscale(answers.address):
        raise InstallError(
            f"nothing was changed: {answers.address} works only while Tailscale does. Pass this machine's LAN address "
            "or public address"
        )
    return answers.address or current or own_address.choose(system, ask)


def _tailscale_address(system: LocalSystem) -> str:
    if address := page_access.tailscale_address(system):
        return address
    raise InstallError(
        "nothing was changed: Tailscale is not running on this machine. Install it, run `sudo tailscale up`, "
        "and then run this again"
    )


def _parse(text: str, settings: Path) -> Config:
    return machine.parse_settings(text.encode(), f"{settings} was not changed")


def _certificate_hosts(plan: SetupPlan) -> list[str]:
    """Return the addresses for a new broker certificate if the backup network changes, or else none."""
    old, new = plan.before.join if plan.before else None, plan.after.join
    if old is None or new is None or old.backup_networks == new.backup_networks:
        return []
    return [new.address, *(str(network[1]) for network in new.backup_networks)]


def _save(run: InstallRun, plan: SetupPlan, settings: Path) -> None:
    if plan.before is None:
        setup.create_settings(run, plan.text, settings)
    elif plan.stale_node:
        first_node.undo(run, plan.before, plan.stale_node)
    if plan.node:
        first_node.mark_unfinished(settings, plan.node)
    if plan.text != read_text(settings):
        machine.write_settings(settings, plan.text)
