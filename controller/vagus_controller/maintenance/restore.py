"""`vagus-controller restore`: sets this machine up as a controller from a backup."""

from __future__ import annotations

import os
import shutil
import subprocess
import time
from collections.abc import Mapping
from pathlib import Path
from typing import IO, Final, NamedTuple

from vagus_controller.config import Config
from vagus_controller.joining import registry_file
from vagus_controller.joining.provision import Say, is_ansibles
from vagus_controller.maintenance import backup_file, keys, live, machine
from vagus_controller.maintenance.backup import back_up, state_files
from vagus_controller.maintenance.backup_file import Item, Manifest
from vagus_controller.maintenance.setup import set_up
from vagus_controller.maintenance.tar_reader import Member
from vagus_controller.models.records import Refused
from vagus_controller.settings.loader import ConfigError, load, read_fleet_key
from vagus_install import authority, consent, plans, record, survey
from vagus_install.apply import Run
from vagus_install.machine import BROKER, CONTROLLER, Broker, Controller, Found
from vagus_install.system import System
from vagus_install.toml_text import edited
from vagus_runtime import durable, text

_BACKUPS: Final = Path("/var/backups")


class Plan(NamedTuple):
    """A verified backup, ready to be restored.

    `contents` holds all files except the databases, as they will be written. `former` is the controller's previous
    address, or "" if the address does not change.
    """

    manifest: Manifest
    contents: Mapping[str, bytes]
    config: Config
    address: str
    former: str

    @property
    def settings(self) -> Path:
        return Path(self.manifest.settings)

    def has(self, name: str) -> bool:
        return str(self.settings.parent / name) in self.contents


def restore(file: Path, address: str, release: Path, say: Say, *, force: bool) -> bool:
    """Restore a backup, start the controller, and return whether all nodes are reporting again.

    `address` is the controller's new address, or "" to keep it. Raises `Refused`, `ConfigError` and `OSError`.
    """
    if not file.is_file():
        raise Refused(f"{file}: no such file. Name a file that `vagus-controller backup` made")
    with file.open("rb") as stream:
        say(f"1/4  Checking {file}")
        try:
            plan = read(stream, file, address)
            foreign = check_occupant(plan, force=force)
            _check_machine(plan, release)
        except Refused as refused:
            raise Refused(f"nothing was changed: {refused}") from None
        _keep_occupant(plan.settings, say, force=force)
        say(f"2/4  Restoring fleet {plan.config.fleet} as of {plan.manifest.made_at}")
        for user in (BROKER, CONTROLLER):
            Run(System()).add_user(user)
        machine.stop("vagus-provision.path", "vagus-provision.service", CONTROLLER, BROKER)
        if foreign:
            # Drop the broker's retained messages, which are signed with another key.
            machine.BROKER_DATABASE.unlink(missing_ok=True)
        unpack(stream, plan)
    say("3/4  Starting broker and controller")
    _start(plan, release, lambda text: say(f"     {text.strip()}"))
    live.started(plan.config)
    if not plan.manifest.standby:
        _rejoin(plan, say)
    return _await_nodes(plan, say)


def read(stream: IO[bytes], file: Path, address: str) -> Plan:
    """Verify a backup and plan its restore without changing anything. Raises `Refused` and `ConfigError`."""
    manifest, contents = backup_file.verify(stream, file)
    where = f"{file}: {manifest.settings}"
    config = machine.parsed_settings(contents[manifest.settings], where)
    join, former = config.join, ""
    address = address and machine.checked_address(address, join)
    if manifest.standby:
        assert join is not None
        if address not in ("", join.address):
            raise Refused(f"{file} is for a standby at {join.address}: make another with `standby add {address} FILE`")
        address = join.address
    elif join is not None and address not in ("", join.address):
        if address in join.brokers:
            raise Refused(f"{address} is a standby of this fleet: it needs no restore, and leads by itself")
        former = join.address
        moved = {
            "address": address,
            "brokers": [address if each == former else each for each in join.brokers or (former,)],
            "former_brokers": [*(each for each in join.former_brokers if each != address), former],
        }
        contents[manifest.settings] = edited(text.decode(contents[manifest.settings]), "join", moved).encode()
        config = machine.parsed_settings(contents[manifest.settings], where)
    plan = Plan(manifest, contents, config, address, former)
    if address and not plan.has("broker/ca.key"):
        raise Refused(
            f"{file} has no authority to make a certificate for {address}. Restore without --address; then, with "
            "Ansible, change the inventory and run site.yml"
        )
    return plan


def check_occupant(plan: Plan, *, force: bool) -> bool:
    """Return whether this machine already is a controller with another fleet, key or name than the backup.

    Without `force`, such a mismatch raises `Refused`.
    """
    try:
        there = load(plan.settings)
        key = read_fleet_key(Path(there.fleet_key_file))
    except ConfigError:
        return False
    if there.fleet != plan.config.fleet:
        why = f"this machine is the controller of fleet {there.fleet}, and the backup is of fleet {plan.config.fleet}"
    elif key.hex() not in text.decode(plan.contents.get(os.path.normpath(plan.config.fleet_key_file), b"")).lower():
        why = "this controller has other keys than the backup, and nodes with those keys would be locked out"
    elif there.name != plan.config.name:
        why = f"this machine is controller {there.name}, and the file is for controller {plan.config.name}"
    else:
        return False
    if not force:
        raise Refused(f"{why}. To replace it, add --force")
    return True


def unpack(stream: IO[bytes], plan: Plan) -> None:
    """Write the backup's files to disk. The controller must be stopped.

    The settings file is written last, so that an interrupted restore can simply be repeated.
    """
    items = {item.path: item for item in plan.manifest.items}
    for folder in (item for item in plan.manifest.items if not item.sha256 and not os.path.lexists(item.path)):
        # Create the folder under a temporary name, so that an interruption never leaves a wrong owner or mode.
        path = Path(folder.path)
        partial = path.with_name(f".{path.name}.partial")
        with machine.as_owner_of(path.parent):
            partial.mkdir(exist_ok=True)
            if os.geteuid() == 0:
                os.chown(partial, *_owner(folder))
            partial.chmod(folder.mode)
            partial.rename(path)
    # Delete stale write-ahead logs, which SQLite would apply to the restored database.
    logs = [Path(f"{item.path}-{suffix}") for item in items.values() if item.database for suffix in ("wal", "shm")]
    for stale in (*logs, *(path for path in state_files(plan.config) if str(path) not in items)):
        with machine.as_owner_of(stale.parent):
            stale.unlink(missing_ok=True)
    shutil.rmtree(keys.pending_folder(plan.settings), ignore_errors=True)

    def write(name: str, source: Member | None) -> None:
        item, path = items[name], Path(name)
        owner = _owner(item)
        with machine.as_owner_of(path.parent), durable.replacing(path, item.mode, owner) as target:
            if source is not None and item.database:
                shutil.copyfileobj(source, target)
            else:
                target.write(plan.contents[name])

    for name, source in backup_file.files(stream):
        if name != plan.manifest.settings:
            write(name, source)
    write(plan.manifest.settings, None)


def _owner(item: Item) -> tuple[int, int]:
    """Return the user and group IDs for a restored file, or root's if this machine lacks the names."""
    return System().ids(item.user, item.group) or (0, 0)


def _check_machine(plan: Plan, release: Path) -> None:
    system = System()
    system.require_root_and_systemd()
    system.shipped()
    needed = ("mosquitto", "openssl") if plan.has("broker/mosquitto.conf") else ()
    if missing := " ".join(name for name in needed if not system.has(name)):
        raise Refused(f"install what the broker needs: apt-get install -y {missing}")
    join = plan.config.join
    if (
        join is not None
        and plan.has("broker/ca.key")
        and not _is_release(release)
        and not _is_release(Path(join.release))
    ):
        raise Refused(f"new nodes need a release, and {release} is none: name its folder with --release")
    databases = [item for item in plan.manifest.items if item.database]
    if databases:
        folder = next(each for each in Path(databases[0].path).parents if each.exists())
        size, free = sum(item.size for item in databases), shutil.disk_usage(folder).free
        if size > free:
            raise Refused(f"the history needs {size >> 20} MB in {folder}, which has {free >> 20} MB: free some space")


def _is_release(folder: Path) -> bool:
    return (folder / "SHA256SUMS").exists() and (folder / "release.json").exists()


def _keep_occupant(settings: Path, say: Say, *, force: bool) -> None:
    """Back up the existing controller before replacing it, in case the user named the wrong file."""
    if not settings.exists():
        return
    kept = _BACKUPS / f"vagus-before-restore-{time.strftime('%Y%m%d-%H%M%S', time.gmtime())}.tar.gz"
    try:
        _BACKUPS.mkdir(exist_ok=True)
        back_up(settings, kept, lambda _: None)
    except ConfigError:
        say("     What is here now is damaged, and is replaced without a copy")
    except Refused as refused:
        if not force:
            raise Refused(f"nothing was changed: {refused}. To restore without that copy, add --force") from None
    else:
        say(f"     What is here now is kept in {kept}")


def _start(plan: Plan, release: Path, say: Say) -> None:
    system, join = System(), plan.config.join
    with record.changing(system) as installed:
        installed.written |= plan.manifest.written
        installed.ansible = sorted({*installed.ansible, *plan.manifest.ansible})
    if plan.has("broker/ca.key") and not is_ansibles(plan.settings.parent):
        known = authority.hosts_of((plan.settings.parent / "broker/certificate.pem").read_text())
        names = [*known, plan.address] if plan.address else []
        set_up(None, names, release, plan.settings, say, consent.asker(yes=False))
        return
    # Ansible or the user manages this broker's keys, so only the systemd units are installed.
    run, shipped = Run(system, say=say), system.shipped()
    if plan.has("broker/mosquitto.conf"):
        run.apply(plans.broker(Broker(unit=shipped[f"{BROKER}.service"])))
    run.apply(plans.controller(Controller("", joins=join is not None), shipped, Found(survey.backs_off(system))))


def _rejoin(plan: Plan, say: Say) -> None:
    """Join this machine as the node that ran on the lost controller machine, which usually relayed for the others."""
    if plan.config.join is None or (plan.settings.parent / "agent.toml").exists():
        return
    for entry in registry_file.read(plan.config.http.accounts).nodes:
        if entry.here:
            say(f"     The old machine was node {entry.name} too: this one takes its place")
            old, new = (f"{machine.url_host(each)}:" for each in (plan.former, plan.address))
            endpoint = entry.endpoint.replace(old, new) if plan.former and entry.endpoint.startswith(old) else ""
            try:
                line = live.line_again(plan.config, entry.name, endpoint)
                joined = subprocess.run(["sh", "-c", line], check=False).returncode
            except Refused as refused:
                say(f"     {refused}")
                joined = 1
            if joined != 0:
                say(f"     That failed. Later, paste the line of `vagusctl nodes add {entry.name} --again` here")


def _await_nodes(plan: Plan, say: Say) -> bool:
    config, join = plan.config, plan.config.join
    added = registry_file.read(config.http.accounts).nodes if join is not None else ()
    names = {*config.nodes, *(entry.name for entry in added if entry.joined_at is not None)}
    say(f"4/4  Waiting up to {live.WAIT_S:g} s for the nodes; Ctrl-C ends only the waiting")
    missing = live.wait_for(config, names, say)
    if plan.former and join is not None and len(join.brokers) > 1:
        say("The standby still has the old address: make it again with `vagus-controller standby add`.")
    if plan.former and plan.former in config.http.url:
        say(f"http.url in {plan.settings} still names {plan.former}.")
    if not missing:
        say(f"Controller {config.name} runs, and all {len(names)} nodes report to it.")
        return True
    say(f"The controller runs. Not back yet: {', '.join(missing)}.")
    if plan.former:
        say("It keeps sending them its new address, over Tailscale. On a node with release 0.2, or out of reach, run:")
        say(f'  sudo sed -i \'s/"{plan.former}"/"{plan.address}"/\' /etc/vagus/agent.toml')
        say("  sudo systemctl restart vagus-agent")
    else:
        say("`vagus-agent doctor` on a node shows why. If this machine has a new name or address, add --address.")
    return False
