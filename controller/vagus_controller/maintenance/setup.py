"""Installs a controller and its MQTT broker on this machine, for `setup` and `restore`."""

from __future__ import annotations

import filecmp
import os
import re
import shutil
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final

from vagus_controller.config import Config
from vagus_controller.joining import tailnet_only
from vagus_controller.joining.provision import Printer, exclusive, is_managed_by_ansible, provision
from vagus_controller.maintenance import page_access
from vagus_controller.settings.loader import load
from vagus_install import apparmor, blocked_ports, consent, mosquitto, outside, plans, survey
from vagus_install.apply import InstallRun
from vagus_install.machine import (
    BROKER,
    CONTROLLER,
    CONTROLLER_TOML,
    ETC,
    BrokerSpec,
    ControllerSpec,
    HostFacts,
    InstallError,
)
from vagus_install.system import LocalSystem

_LOOPBACK_ONLY: Final = ("127.0.0.1",)
_NO_TAILSCALE: Final = "this machine has no Tailscale address, so the broker can listen only on 127.0.0.1"
_RUN_AGAIN: Final = "Run `sudo tailscale up`, and then run setup again"


def create_settings(run: InstallRun, text: str, settings: Path) -> None:
    plan = plans.controller_plan(ControllerSpec(text), run.system.shipped(), HostFacts())
    files = [file._replace(path=str(settings)) for file in plan.files if file.path == CONTROLLER_TOML]
    run.apply(plan._replace(files=files, units=()))


def set_up(
    brokers: Sequence[str],
    release: Path,
    settings: Path,
    echo: Printer,
    confirm: consent.Confirm,
    confirm_tailnet: consent.Confirm = lambda _: False,
    confirm_lan: consent.Confirm = lambda _: False,
) -> None:
    """Install and start the controller and the broker. Reuse whatever an earlier run has created.

    `brokers` lists the addresses at which nodes reach the broker, and may be empty if nodes use `join.address`.
    `release` is the directory with the software for new nodes. `confirm` approves changes to the firewall, and
    `confirm_tailnet` and `confirm_lan` approve serving the web page there. Raises `InstallError`, `ConfigError` and
    `OSError`.
    """
    system = LocalSystem()
    check_machine(system, settings)
    run, shipped = InstallRun(system, echo=echo, brief=True), system.shipped()
    config = page_access.update_url(run, load(settings), settings, confirm_tailnet)
    config = page_access.update_lan_address(run, config, settings, confirm_lan)
    join = config.join
    if join is not None and (release / "SHA256SUMS").exists() and release != Path(join.release):
        _offer_release(release, Path(join.release))
    for user in (BROKER, CONTROLLER):
        run.add_user(user)
    port = join.broker_port if join is not None else config.mqtt.brokers[0].port
    if (hosts := _broker_hosts(system, config)) == _LOOPBACK_ONLY:
        echo(f"To do: {_NO_TAILSCALE}. {_RUN_AGAIN}")
    broker = plans.broker_plan(
        BrokerSpec(settings=mosquitto.settings(port=port, hosts=hosts), unit=shipped[f"{BROKER}.service"])
    )
    run.apply(broker._replace(units=()), wait=BROKER)
    with exclusive(settings.parent):
        provision(config, settings.parent, brokers, echo if join is None or config.nodes else lambda _: None)
    for note in apparmor.allow_broker(run):
        echo(f"To do: {note}")
    for note in _open_firewall(run, config, port, confirm):
        echo(f"To do: {note}")
    plan = plans.controller_plan(
        ControllerSpec("", joins=join is not None), shipped, HostFacts(survey.supports_backoff(system))
    )
    # Always restart the controller, because the running process may still use an older release or older settings.
    # It stops first, or it would report a restart of the broker as a fault.
    with run.stopped(CONTROLLER):
        run.apply(broker, reload=[BROKER])
        run.apply(plan, restart=[CONTROLLER])
    # Flush to disk, so that the copied release survives a power cut.
    os.sync()
    echo("The broker and the controller are running")


def _open_firewall(run: InstallRun, config: Config, broker_port: int, confirm: consent.Confirm) -> Iterable[str]:
    """Open the controller's ports with the user's consent. Return the manual steps that remain."""
    firewall, join = survey.firewall(run.system), config.join
    ports = {"the broker": broker_port} | ({"the join line": join.port} if join is not None else {})
    if firewall and (notes := list(_open_ports(run, config, firewall, ports, confirm))):
        return notes
    system, page, address = run.system, config.http, join.address if join is not None else ""
    packets = [packet for port in ports.values() for packet in blocked_ports.to_port(system, address, "tcp", port)]
    for address in filter(None, (page.tailnet_address, page.lan_address)):
        packets += blocked_ports.to_port(system, address, "tcp", page.port)
    return blocked_ports.notes(system, packets, is_managed=bool(firewall))


def _open_ports(
    run: InstallRun, config: Config, firewall: survey.Firewall, ports: Mapping[str, int], confirm: consent.Confirm
) -> Iterable[str]:
    join = config.join
    if join is not None and tailnet_only.applies(join):
        steps = [outside.open_to_tailnet(firewall, number, service) for service, number in ports.items()]
    else:
        steps = [outside.open_port(firewall, f"{number}/tcp", service) for service, number in ports.items()]
    if config.http.tailnet_address:
        steps.append(outside.open_to_tailnet(firewall, config.http.port, "the web page"))
    if config.http.lan_address:
        steps.append(outside.open_to_lan(firewall, config.http.lan_address, config.http.port, "the web page"))
    # A fleet that only monitors changes no firewall rule, even with --yes.
    return consent.run_steps(run, steps, (lambda _: False) if join is not None and join.monitor_only else confirm)


def check_machine(system: LocalSystem, settings: Path) -> None:
    system.require_root_and_systemd()
    if not system.has("mosquitto"):
        raise InstallError("not installed: mosquitto; sudo apt-get install -y mosquitto")
    if is_managed_by_ansible(settings.parent):
        raise InstallError("nothing was changed: Ansible set this machine up: change the inventory and run site.yml")


def check_listeners(system: LocalSystem, config: Config) -> None:
    """Refuse to take the Tailscale address from a broker, because its nodes would not return with Tailscale."""
    current = system.read(f"{ETC}/broker/mosquitto.conf") or ""
    if re.search(r"^listener \d+ (?!127)", current, re.MULTILINE) and _broker_hosts(system, config) == _LOOPBACK_ONLY:
        raise InstallError(f"nothing was changed: {_NO_TAILSCALE}. {_RUN_AGAIN}")


def _broker_hosts(system: LocalSystem, config: Config) -> tuple[str, ...]:
    # Tailscale's interface can have another name. The address at which the nodes join then identifies it.
    found, own = survey.addresses(system), config.join.address if config.join is not None else ""
    default = found.get(survey.TAILSCALE_INTERFACE, [])
    return tailnet_only.broker_hosts(config, next((each for each in found.values() if own in each), default))


def check_release(release: Path) -> None:
    if not (release / "SHA256SUMS").exists():
        raise InstallError(f"{release} is not a vagus release: pass the release directory with --release")


def _offer_release(release: Path, target: Path) -> None:
    """Copy the release to `target` through a temporary directory, so that nodes never download a partial copy."""
    partial = target.with_name(f".{target.name}.new")
    shutil.rmtree(partial, ignore_errors=True)

    def copy_or_link(source: str, destination: str) -> None:
        # The installer links the offered wheels with their other copies. Keep those links.
        offered = target / Path(destination).relative_to(partial)
        if offered.is_file() and filecmp.cmp(source, offered, shallow=False):
            os.link(offered, destination)
        else:
            shutil.copy2(source, destination)

    shutil.copytree(release, partial, copy_function=copy_or_link)
    for path in (partial, *partial.rglob("*")):
        path.chmod(0o755 if path.is_dir() or path.name == "install-release" else 0o644)
    shutil.rmtree(target, ignore_errors=True)
    partial.replace(target)
