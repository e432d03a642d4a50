"""`vagus-controller restore`: sets this machine up as a controller from a backup."""

from __future__ import annotations

import calendar
import os
import shutil
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import IO, Final, NamedTuple

from vagus_controller.accounts.files import SESSIONS_FILE
from vagus_controller.config import Config
from vagus_controller.history import backup_incidents, restore_marker
from vagus_controller.joining import registry_file
from vagus_controller.joining.provision import Printer, is_managed_by_ansible
from vagus_controller.maintenance import backup_file, keys, live, machine, newer_state
from vagus_controller.maintenance.backup import state_files
from vagus_controller.maintenance.backup_file import Manifest, ManifestItem
from vagus_controller.maintenance.set_aside import set_aside
from vagus_controller.maintenance.setup import set_up
from vagus_controller.models.records import Refused
from vagus_controller.recovery.catalog import all_files
from vagus_controller.settings.loader import ConfigError, load, read_fleet_key
from vagus_controller.storage.tables import Restoring
from vagus_install import apparmor, authority, consent, plans, record, survey
from vagus_install.apply import InstallRun
from vagus_install.machine import BROKER, CONTROLLER, BrokerSpec, ControllerSpec, HostFacts
from vagus_install.system import LocalSystem
from vagus_install.toml_text import set_values
from vagus_runtime import durable, text

_BACKUPS: Final = Path("/var/backups")
_UNITS: Final = ("vagus-provision.path", "vagus-provision.service", CONTROLLER, BROKER)


class RestorePlan(NamedTuple):
    """A verified backup, ready to be restored.

    `contents` holds all files except the databases, as they will be written. `former_address` is the controller's
    previous address, or "" if the address does not change.
    """

    manifest: Manifest
    contents: Mapping[str, bytes]
    config: Config
    address: str
    former_address: str

    @property
    def settings(self) -> Path:
        return Path(self.manifest.settings)

    @property
    def files(self) -> newer_state.BackupFiles:
        return newer_state.BackupFiles(self.contents, self.settings, self.config)

    def has_file(self, name: str) -> bool:
        return str(self.settings.parent / name) in self.contents


def restore(file: Path, address: str, release: Path, echo: Printer, *, force: bool) -> bool:
    """Restore a backup, start the controller, and return whether all nodes are reporting again.

    `address` is the controller's new address, or "" to keep the address in the backup. Raises `Refused`, `ConfigError`
    and `OSError`.
    """
    if not file.is_file():
        raise Refused(f"{file}: no such file. Name a file that `vagus-controller backup` made")
    with file.open("rb") as stream:
        echo(f"1/4  Checking {file}")
        try:
            plan = plan_restore(stream, file, address)
            foreign = check_existing_controller(plan, force=force)
            _check_machine(plan, release)
        except Refused as refused:
            raise Refused(f"nothing was changed: {refused}") from None
        _stop_and_set_aside(plan, echo, foreign=foreign)
        echo(f"2/4  Restoring fleet {plan.config.fleet} as of {plan.manifest.made_at}")
        for user in (BROKER, CONTROLLER):
            InstallRun(LocalSystem()).add_user(user)
        if foreign:
            # Drop the broker's retained messages, which belong to the controller that this restore replaces.
            machine.BROKER_DATABASE.unlink(missing_ok=True)
        unpack(stream, with_newer_state(plan, echo, foreign=foreign))
        if not plan.manifest.standby:
            with machine.as_owner_of(plan.config.http.accounts):
                restore_marker.write(plan.config.http.accounts)
        if databases := [Path(item.path) for item in plan.manifest.items if item.database]:
            with machine.as_owner_of(databases[0].parent):
                backup_incidents.close(plan.config.store)
    echo("3/4  Starting broker and controller")
    _start_services(plan, release, lambda text: echo(f"     {text.strip()}"))
    live.wait_until_started(plan.config)
    if not plan.manifest.standby:
        _rejoin(plan, echo)
    return _await_nodes(plan, echo)


def plan_restore(stream: IO[bytes], file: Path, address: str) -> RestorePlan:
    """Verify a backup and plan its restore without changing anything. Raises `Refused` and `ConfigError`."""
    manifest, contents = backup_file.verify(stream, file)
    label = f"{file}: {manifest.settings}"
    config = machine.parse_settings(contents[manifest.settings], label)
    join, former = config.join, ""
    address = address and machine.validate_address(address, join)
    if manifest.standby:
        assert join is not None
        if address not in ("", join.address):
            raise Refused(f"{file} is for a standby at {join.address}: make another with `standby add {address} FILE`")
        address = join.address
    elif join is not None and address not in ("", join.address):
        if address in join.brokers:
            raise Refused(f"{address} is a standby of this fleet: it needs no restore, and leads by itself")
        former = join.address
        changes = {
            "address": address,
            "brokers": [address if host == former else host for host in join.brokers or (former,)],
            "former_brokers": [*(host for host in join.former_brokers if host != address), former],
        }
        contents[manifest.settings] = set_values(text.decode(contents[manifest.settings]), "join", changes).encode()
        config = machine.parse_settings(contents[manifest.settings], label)
    plan = RestorePlan(manifest, contents, config, address, former)
    if address and not plan.has_file("broker/ca.key"):
        raise Refused(
            f"{file} has no authority to make a certificate for {address}. Restore without --address; then, with "
            "Ansible, change the inventory and run site.yml"
        )
    return plan


def check_existing_controller(plan: RestorePlan, *, force: bool) -> bool:
    """Return whether this machine already has a different controller than the one in the backup.

    A controller is different if its fleet, fleet key or name differs, unless it has only changed its keys since the
    backup. Without `force`, a difference raises `Refused`.
    """
    try:
        existing = load(plan.settings)
        read_fleet_key(Path(existing.fleet_key_file))
    except ConfigError:
        return False
    if existing.fleet != plan.config.fleet:
        reason = (
            f"this machine is the controller of fleet {existing.fleet}, and the backup is of fleet {plan.config.fleet}"
        )
    elif newer_state.has_same_key(plan.files) is False and not newer_state.has_later_keys(plan.files):
        reason = "this controller has other keys than the backup, and nodes with those keys would be locked out"
    elif existing.name != plan.config.name:
        reason = f"this machine is controller {existing.name}, and the file is for controller {plan.config.name}"
    else:
        return False
    if not force:
        raise Refused(f"{reason}. To replace it, add --force")
    return True


def with_newer_state(plan: RestorePlan, echo: Printer, *, foreign: bool) -> RestorePlan:
    """Return the plan with everything that this machine knows to be newer. The controller must be stopped."""
    if not newer_state.is_same_fleet(plan.files):
        # If this restore is interrupted, the next one must not mistake another fleet's users and nodes for ours.
        for path in state_files(plan.config):
            with machine.as_owner_of(path.parent):
                path.unlink(missing_ok=True)
        if not plan.manifest.standby:
            echo("     This machine knows nothing newer: remove any user, token, node or line that you removed since")
        return plan
    made_s = 0
    with suppress(ValueError):
        made_s = calendar.timegm(time.strptime(plan.manifest.made_at, "%Y-%m-%d %H:%M UTC"))
    folder, now_ms = plan.config.http.accounts, int(time.time() * 1000)
    restoring = Restoring(folder, plan.contents, made_s * 1000, now_ms, undoes_changes=not plan.manifest.standby)
    newer = newer_state.newer_files(plan.files, restoring, echo, is_own=not foreign)
    return plan._replace(contents={**plan.contents, **newer})


def unpack(stream: IO[bytes], plan: RestorePlan) -> None:
    """Write the backup's files to disk. The controller must be stopped.

    The settings file is written last, so that an interrupted restore can simply be repeated.
    """
    items = {item.path: item for item in plan.manifest.items}
    for folder in (item for item in plan.manifest.items if not item.sha256 and not os.path.lexists(item.path)):
        # Set up the folder under a temporary name and then rename it. An interruption then cannot leave the real folder
        # with a wrong owner or mode.
        path = Path(folder.path)
        partial = path.with_name(f".{path.name}.partial")
        with machine.as_owner_of(path.parent):
            partial.mkdir(exist_ok=True)
            if os.geteuid() == 0:
                os.chown(partial, *_owner(folder))
            partial.chmod(folder.mode)
            partial.rename(path)
    for file in all_files(plan.config):
        with machine.as_owner_of(file.folder):
            file.copies.remove()
    for stale in _stale_files(plan):
        with machine.as_owner_of(stale.parent):
            stale.unlink(missing_ok=True)
    shutil.rmtree(keys.pending_folder(plan.settings), ignore_errors=True)

    def write(name: str, source: IO[bytes] | None) -> None:
        item, path = items[name], Path(name)
        owner = _owner(item)
        with machine.as_owner_of(path.parent), durable.replacing(path, item.mode, owner) as target:
            if source is not None and item.database:
                shutil.copyfileobj(source, target)
            else:
                target.write(plan.contents[name])

    for name in plan.contents.keys() - items.keys():
        with machine.as_owner_of(Path(name).parent):
            durable.write(Path(name), plan.contents[name], Path(name).stat().st_mode & 0o777)
    for name, source in backup_file.files(stream):
        if name != plan.manifest.settings:
            write(name, source)
    write(plan.manifest.settings, None)


def _owner(item: ManifestItem) -> tuple[int, int]:
    """Return the user and group IDs for a restored file. Fall back to root if the user or group does not exist here."""
    return LocalSystem().ids(item.user, item.group) or (0, 0)


def _check_machine(plan: RestorePlan, release: Path) -> None:
    system = LocalSystem()
    system.require_root_and_systemd()
    system.shipped()
    if plan.has_file("broker/mosquitto.conf") and not system.has("mosquitto"):
        raise Refused("install what the broker needs: sudo apt-get install -y mosquitto")
    join = plan.config.join
    if (
        join is not None
        and plan.has_file("broker/ca.key")
        and not _is_release(release)
        and not _is_release(Path(join.release))
    ):
        raise Refused(f"new nodes need a release, and {release} is none: name its folder with --release")
    databases = [item for item in plan.manifest.items if item.database]
    if databases:
        folder = next(parent for parent in Path(databases[0].path).parents if parent.exists())
        size, free = sum(item.size for item in databases), shutil.disk_usage(folder).free
        if size > free:
            raise Refused(f"the history needs {size >> 20} MB in {folder}, which has {free >> 20} MB: free some space")


def _is_release(folder: Path) -> bool:
    return (folder / "SHA256SUMS").exists() and (folder / "release.json").exists()


def _stop_and_set_aside(plan: RestorePlan, echo: Printer, *, foreign: bool) -> None:
    """Stop the services and save what the restore will replace. If that fails, start the services again."""
    system = LocalSystem()
    running = [unit for unit in _UNITS if system.call("systemctl", "is-active", unit).returncode == 0]
    try:
        machine.stop(*_UNITS)
        files = [*_replaced_files(plan), *([machine.BROKER_DATABASE] if foreign else [])]
        set_aside(plan.settings, files, _BACKUPS, echo)
    except BaseException:
        if running:
            system.call("systemctl", "start", *running)
        raise


def _replaced_files(plan: RestorePlan) -> set[Path]:
    """Return every path that `unpack` overwrites or deletes, apart from the sessions, which a restore ends."""
    files = {Path(item.path) for item in plan.manifest.items if item.sha256}
    files.update(_stale_files(plan), keys.pending_folder(plan.settings).rglob("*"))
    for file in all_files(plan.config):
        if file.path in files or not file.path.exists():
            files.update(file.copies.paths())
    return {file for file in files if SESSIONS_FILE not in file.name}


def _stale_files(plan: RestorePlan) -> list[Path]:
    """Return the state files that the backup lacks, and the logs that SQLite would apply to a restored database."""
    items = plan.manifest.items
    logs = [Path(f"{item.path}-{suffix}") for item in items if item.database for suffix in ("wal", "shm")]
    return [*logs, *(path for path in state_files(plan.config) if str(path) not in plan.contents)]


def _start_services(plan: RestorePlan, release: Path, echo: Printer) -> None:
    system, join = LocalSystem(), plan.config.join
    with record.edit(system) as installed:
        installed.written |= plan.manifest.written
        installed.ansible = sorted({*installed.ansible, *plan.manifest.ansible})
    if plan.has_file("broker/ca.key") and not is_managed_by_ansible(plan.settings.parent):
        certified_hosts = authority.certificate_hosts((plan.settings.parent / "broker/certificate.pem").read_text())
        names = [*certified_hosts, plan.address] if plan.address else []
        set_up(names, release, plan.settings, echo, consent.make_confirm(yes=False))
        return
    # Ansible or the user manages this broker's keys, so only the systemd units are installed.
    run, shipped = InstallRun(system, echo=echo), system.shipped()
    if plan.has_file("broker/mosquitto.conf"):
        for note in apparmor.allow_broker(run):
            echo(f"To do: {note}")
        run.apply(plans.broker_plan(BrokerSpec(unit=shipped[f"{BROKER}.service"])))
    run.apply(
        plans.controller_plan(
            ControllerSpec("", joins=join is not None), shipped, HostFacts(survey.supports_backoff(system))
        )
    )


def _rejoin(plan: RestorePlan, echo: Printer) -> None:
    """If the old controller's machine was also a node, let this machine join the fleet as that node.

    The other nodes usually depend on that node to relay their backup traffic.
    """
    if plan.config.join is None or (plan.settings.parent / "agent.toml").exists():
        return
    for entry in registry_file.read(plan.config.http.accounts).nodes:
        if entry.here:
            echo(f"     The old machine was node {entry.name} too: this one takes its place")
            old, new = (f"{machine.url_host(address)}:" for address in (plan.former_address, plan.address))
            endpoint = (
                entry.endpoint.replace(old, new) if plan.former_address and entry.endpoint.startswith(old) else ""
            )
            try:
                joined = live.join_this_machine(plan.config, entry.name, endpoint)
            except Refused as refused:
                echo(f"     {refused}")
                joined = False
            if not joined:
                echo(f"     That failed. Later, paste the line of `sudo vagusctl nodes add {entry.name} --again` here")


def _await_nodes(plan: RestorePlan, echo: Printer) -> bool:
    config, join = plan.config, plan.config.join
    added = registry_file.read(config.http.accounts).nodes if join is not None else ()
    names = {*config.nodes, *(entry.name for entry in added if entry.joined_at is not None)}
    echo(f"4/4  Waiting up to {live.WAIT_S:g} s for the nodes; Ctrl-C ends only the waiting")
    missing = live.wait_for_nodes(config, names, echo)
    if plan.former_address and join is not None and len(join.brokers) > 1:
        echo("The standby still has the old address: make it again with `sudo vagus-controller standby add`.")
    if plan.former_address and plan.former_address in config.http.url:
        echo(f"http.url in {plan.settings} still names {plan.former_address}.")
    if not missing:
        echo(f"Controller {config.name} runs, and all {len(names)} nodes report to it.")
        return True
    echo(f"The controller runs. Not back yet: {', '.join(missing)}.")
    if plan.former_address:
        echo("It keeps sending them its new address, over Tailscale. On a node that is out of reach, run:")
        echo(f'  sudo sed -i \'s/"{plan.former_address}"/"{plan.address}"/\' /etc/vagus/agent.toml')
        echo("  sudo systemctl restart vagus-agent")
    else:
        echo("`sudo vagus-agent doctor` on a node shows why. If this machine has a new name or address, add --address.")
    return False
