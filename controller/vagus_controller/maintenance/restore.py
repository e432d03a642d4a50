"""`vagus-controller restore`: sets this machine up as a controller from a backup."""

from __future__ import annotations

import calendar
import os
import shlex
import shutil
import signal
import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import IO, Final, NamedTuple

from msgspec.structs import replace

from vagus_controller.accounts.files import SESSIONS_FILE
from vagus_controller.config import Config
from vagus_controller.history import backup_incidents, restore_marker
from vagus_controller.history.archive import sqlite_files
from vagus_controller.joining import issued_keys, registry_file
from vagus_controller.joining.provision import Printer, exclusive, is_managed_by_ansible, provision
from vagus_controller.maintenance import backup_file, keys, live, machine, newer_state, own_files, page_access
from vagus_controller.maintenance.backup import named_files, state_files
from vagus_controller.maintenance.backup_file import Manifest, ManifestItem
from vagus_controller.maintenance.set_aside import set_aside
from vagus_controller.maintenance.setup import set_up
from vagus_controller.models.records import Refused
from vagus_controller.recovery.catalog import TABLES, all_files
from vagus_controller.settings.files import URLS_DIRECTORY
from vagus_controller.settings.loader import ConfigError, load, read_fleet_key
from vagus_controller.storage.tables import Restoring
from vagus_install import apparmor, authority, consent, docker, plans, record, survey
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

    file: Path
    manifest: Manifest
    contents: Mapping[str, bytes]
    config: Config
    address: str = ""
    former_address: str = ""
    # The backup's controller.toml if this machine's own stays, and is the one in `contents` and `config`.
    unused_settings: bytes = b""
    # Where this machine's settings expect the files that the backup has in other places.
    moved: Mapping[str, str] = {}
    # The files that stay as they are on this machine.
    kept: frozenset[str] = frozenset()

    @property
    def settings(self) -> Path:
        return Path(self.manifest.settings)

    @property
    def files(self) -> newer_state.BackupFiles:
        return newer_state.BackupFiles(self.contents, self.settings, self.config)

    @property
    def restoring(self) -> Restoring:
        made_s = 0
        with suppress(ValueError):
            made_s = calendar.timegm(time.strptime(self.manifest.made_at, "%Y-%m-%d %H:%M UTC"))
        folder, now_ms, is_backup = self.config.http.accounts, int(time.time() * 1000), not self.manifest.standby
        return Restoring(folder, self.contents, made_s * 1000, now_ms, is_backup, self.file.absolute())

    def has_file(self, name: str) -> bool:
        return str(self.settings.parent / name) in self.contents


def restore(file: Path, address: str, release: Path, echo: Printer, *, force: bool) -> bool:
    """Restore a backup, start the controller, and return whether all nodes are reporting again.

    `address` is the controller's new address, or "" to keep the address in the backup. Raises `Refused`, `ConfigError`
    and `OSError`.
    """
    if not file.is_file():
        raise Refused(f"{file}: no such file. Name a file that `vagus-controller backup` made")
    with machine.outlasting_terminal(echo) as show:
        with file.open("rb") as stream:
            show(f"1/4  Checking {file}")
            try:
                plan = plan_restore(stream, file, address)
                foreign = check_existing_controller(plan, force=force)
                _check_machine(plan, release)
                machine.require_writable(plan.config.http.accounts)
            except Refused as refused:
                raise Refused(f"nothing was changed: {refused}") from None
            _replace_controller(stream, plan, release, show, foreign=foreign)
        live.wait_until_started(plan.config)
        if not plan.manifest.standby:
            _rejoin(plan, show)
        return _await_nodes(plan, show)


def _replace_controller(stream: IO[bytes], plan: RestorePlan, release: Path, echo: Printer, *, foreign: bool) -> None:
    """Stop the services, restore their files, and start them. After a failure, start those that were running."""
    system, is_startable = LocalSystem(), True
    running = [unit for unit in _UNITS if system.call("systemctl", "is-active", unit).returncode == 0]
    with machine.ignoring(signal.SIGTERM):
        try:
            machine.stop(*_UNITS)
            files = [*_replaced_files(plan), *([machine.BROKER_DATABASE] if foreign else [])]
            set_aside(plan.settings, files, _BACKUPS, echo)
            with machine.ignoring(signal.SIGINT):
                # Any mix of one controller's files works, but a mix of two controllers' files does not.
                is_startable = not foreign and newer_state.is_same_fleet(plan.files)
                plan = _restore_files(stream, plan, echo, foreign=foreign)
                is_startable = True
                echo("3/4  Starting broker and controller")
                _start_services(plan, release, lambda text: echo(f"     {text.strip()}"))
        except BaseException:
            if running and is_startable:
                system.call("systemctl", "start", *running)
            raise


def _restore_files(stream: IO[bytes], plan: RestorePlan, echo: Printer, *, foreign: bool) -> RestorePlan:
    echo(f"2/4  Restoring fleet {plan.config.fleet} as of {plan.manifest.made_at}")
    for user in (BROKER, CONTROLLER):
        InstallRun(LocalSystem()).add_user(user)
    try:
        if foreign:
            # Drop the broker's retained messages, which belong to the controller that this restore replaces.
            machine.BROKER_DATABASE.unlink(missing_ok=True)
        unpack(stream, plan := with_newer_state(plan, echo, foreign=foreign))
        with machine.as_owner_of(plan.config.http.accounts):
            page_access.delete_wrong_first_password(plan.config.http)
            if not plan.manifest.standby:
                restore_marker.write(plan.config.http.accounts)
    except OSError as error:
        raise Refused(
            f"{error.filename}: {error.strerror}. The restore is incomplete: fix that, and run it again"
        ) from None
    databases = {Path(item.path) for item in plan.manifest.items if item.database}
    if databases.intersection(used := sqlite_files(plan.config.store.url)):
        with machine.as_owner_of(used[0].parent):
            backup_incidents.close(plan.config.store)
    return plan


def plan_restore(stream: IO[bytes], file: Path, address: str) -> RestorePlan:
    """Verify a backup and plan its restore without changing anything. Raises `Refused` and `ConfigError`."""
    manifest, contents = backup_file.verify(stream, file)
    label = f"{file}: {manifest.settings}"
    backed_up = machine.parse_settings(contents[manifest.settings], label)
    plan = _with_own_settings(RestorePlan(file, manifest, contents, backed_up))
    join = plan.config.join
    address = address and machine.validate_address(address, join)
    if manifest.standby:
        assert join is not None
        if address not in ("", join.address):
            raise Refused(f"{file} is for a standby at {join.address}: make another with `standby add {address} FILE`")
        address = join.address
    elif join is not None and address not in ("", former := join.address):
        if address in join.brokers:
            raise Refused(f"{address} is a standby of this fleet: it needs no restore, and leads by itself")
        changes = {
            "address": address,
            "brokers": [address if host == former else host for host in join.brokers or (former,)],
            "former_brokers": [*(host for host in join.former_brokers if host != address), former],
        }
        settings = set_values(text.decode(plan.contents[manifest.settings]), "join", changes).encode()
        plan = plan._replace(
            contents={**plan.contents, manifest.settings: settings},
            config=machine.parse_settings(settings, label),
            former_address=former,
        )
    elif backed_up.join is not None and address not in ("", backed_up.join.address):
        # An earlier run has changed the settings, but may have ended before the nodes returned.
        plan = plan._replace(former_address=backed_up.join.address)
    if address and not plan.has_file("broker/ca.key"):
        raise Refused(
            f"{file} has no authority to make a certificate for {address}. Restore without --address; then, with "
            "Ansible, change the inventory and run site.yml"
        )
    return plan._replace(address=address)


def _with_own_settings(plan: RestorePlan) -> RestorePlan:
    """Return the plan with this machine's controller.toml, if that is readable and belongs to the same controller."""
    try:
        config = load(plan.settings)
    except ConfigError:
        return plan
    if plan.manifest.standby or (config.fleet, config.name) != (plan.config.fleet, plan.config.name):
        return plan
    moved, name = _moved_files(plan, config), plan.manifest.settings
    items = tuple(replace(item, path=moved.get(item.path, item.path)) for item in plan.manifest.items)
    contents = {moved.get(path, path): data for path, data in plan.contents.items()}
    own = plan._replace(
        manifest=replace(plan.manifest, items=items),
        contents=contents | {name: plan.settings.read_bytes()},
        config=config,
        unused_settings=contents[name],
        moved=moved,
    )
    if not newer_state.is_same_fleet(own.files):
        return plan
    for key, path in named_files(config).items():
        if not (path in contents or os.path.exists(path) or key in ("http.token_file", "join.certificate_file")):
            raise Refused(
                f"{name}: {key}: {path} is neither here nor in the backup. Correct that, or move {name} away to get "
                "the backup's settings"
            )
    return own


def _moved_files(plan: RestorePlan, config: Config) -> dict[str, str]:
    """Map the backup's paths to those at which `config` expects the same files and folders."""
    old, new = (
        (
            *(each.fleet_key_file, each.mqtt.ca_file, each.http.token_file),
            *map(str, (issued_keys.path(each.fleet_key_file), *sqlite_files(each.store.url))),
        )
        for each in (plan.config, config)
    )
    folder = plan.config.http.accounts
    paths = (
        Path(item.path).relative_to(folder) for item in plan.manifest.items if Path(item.path).is_relative_to(folder)
    )
    state = (path for path in paths if path.suffix == ".json" or path.parts[:1] in ((), (URLS_DIRECTORY,)))
    moved = {str(folder / path): str(config.http.accounts / path) for path in state}
    return moved | {os.path.normpath(a): os.path.normpath(b) for a, b in zip(old, new, strict=False) if a and b}


def check_existing_controller(plan: RestorePlan, *, force: bool) -> bool:
    """Return whether this machine already has a different controller than the one in the backup.

    A controller is different if its fleet, fleet key or name differs, unless it has only changed its keys since the
    backup. Without `force`, a difference raises `Refused`.
    """
    try:
        existing = load(plan.settings)
        if not own_files.has_other_keys(plan.files):
            read_fleet_key(Path(existing.fleet_key_file))
    except ConfigError:
        return False
    if existing.fleet != plan.config.fleet:
        reason = (
            f"this machine is the controller of fleet {existing.fleet}, and the backup is of fleet {plan.config.fleet}"
        )
    elif own_files.has_other_keys(plan.files):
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
        # If this restore is interrupted, the next one must not mistake another fleet's files for ours.
        _delete(*_in_settings_folder(plan, plan.contents), Path(plan.config.http.token_file), *state_files(plan.config))
        if not plan.manifest.standby:
            echo("     This machine knows nothing newer: remove any user, token, node or line that you removed since")
        return plan
    plan = _with_own_files(plan, echo, foreign=foreign)
    newer = newer_state.newer_files(plan.files, plan.restoring, echo)
    return plan._replace(contents={**plan.contents, **newer})


def _with_own_files(plan: RestorePlan, echo: Printer, *, foreign: bool) -> RestorePlan:
    files, name, is_standby = plan.files, plan.manifest.settings, plan.manifest.standby
    is_own, kept = bool(plan.unused_settings) or not foreign, set[str]()
    sudo = "docker compose exec -T vagus" if docker.is_inside() else "sudo"
    if own_files.has_other_keys(files):
        # The next run would keep any of these that an interruption has left.
        _delete(*_in_settings_folder(plan, own_files.key_files(files)))
        echo("     The fleet's keys are now as in the backup: if you have changed them since, change them again")
    else:
        kept |= own_files.kept_keys(files, echo, is_own=is_own and not is_standby)
    if is_own and (changed := sorted(own_files.kept_settings(files, is_standby=is_standby))):
        kept.update(changed)
        echo(f"     Newer than the backup, and kept: {', '.join(changed)}. To get the backup's:")
        members = {path: old for old, path in plan.moved.items()}
        for path in changed:
            extract = shlex.join(["tar", "-xOf", str(plan.file.absolute()), members.get(path, path)[1:]])
            echo(f"       {sudo} {extract} | {sudo} tee {shlex.quote(path)} >/dev/null")
    if not plan.unused_settings:
        if is_own and not is_standby:
            echo(f"     {name} was unreadable, and is now as in the backup: repeat any later change")
    elif plan.unused_settings != (present := plan.settings.read_bytes()):
        durable.write(copy := Path(f"{name}.from-backup"), plan.unused_settings, owner=(0, 0))
        echo(f"     {name} is newer than the backup, and kept. To get the backup's:")
        echo(f"       {sudo} cp {shlex.join([str(copy), name])} && sudo systemctl restart {CONTROLLER}")
        kept |= {name} if present == plan.contents[name] else set()
    # Nothing merges a table that these settings do not use.
    unused = (table.file(plan.config.http.accounts).path for table in TABLES if not table.is_used(plan.config))
    kept |= {str(path) for path in unused if path.exists()}
    # The settings may name files that are newer than the backup.
    kept |= {path for path in named_files(plan.config).values() if is_own and path not in plan.contents}
    return plan._replace(contents={**plan.contents, **own_files.without_retired_keys(files)}, kept=frozenset(kept))


def _in_settings_folder(plan: RestorePlan, paths: Iterable[str]) -> list[Path]:
    """Leave out the files that may belong to another program, such as the system's certificates."""
    return [path for path in map(Path, paths) if path.is_relative_to(plan.settings.parent)]


def _delete(*paths: Path) -> None:
    for path in paths:
        with machine.as_owner_of(path.parent):
            path.unlink(missing_ok=True)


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
    for file in (file for file in all_files(plan.config) if str(file.path) not in plan.kept):
        with machine.as_owner_of(file.folder):
            file.copies.remove()
    _delete(*_stale_files(plan))
    shutil.rmtree(keys.pending_folder(plan.settings), ignore_errors=True)

    def write(name: str, source: IO[bytes] | None) -> None:
        if name in plan.kept:
            return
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
            write(plan.moved.get(name, name), source)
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
    return [*logs, *(path for path in state_files(plan.config) if str(path) not in {*plan.contents, *plan.kept})]


def _start_services(plan: RestorePlan, release: Path, echo: Printer) -> None:
    system, join = LocalSystem(), plan.config.join
    with record.edit(system) as installed:
        installed.written |= {path: each for path, each in plan.manifest.written.items() if path not in plan.kept}
        installed.ansible = sorted({*installed.ansible, *plan.manifest.ansible})
    if plan.has_file("broker/ca.key") and not is_managed_by_ansible(plan.settings.parent):
        certified_hosts = authority.certificate_hosts((plan.settings.parent / "broker/certificate.pem").read_text())
        names = [*certified_hosts, plan.address] if plan.address else []
        set_up(names, release, plan.settings, echo, consent.make_confirm(yes=False))
        return
    # Ansible or the user manages this broker's keys. Only the nodes with join lines need their users.
    if join is not None and is_managed_by_ansible(plan.settings.parent):
        with exclusive(plan.settings.parent):
            provision(plan.config, plan.settings.parent, (), lambda _: None)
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
        if entry.here and docker.is_inside():
            echo(f"     If this host is new, add it as a node: `sudo vagusctl nodes add {entry.name} --again`")
        elif entry.here:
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
        if page_access.tailscale_address(LocalSystem()):
            echo("It keeps sending them its new address, over Tailscale. On a node that is out of reach, run:")
        else:
            echo("Without Tailscale, this machine cannot send them its new address. On each of them, run:")
        echo(f'  sudo sed -i \'s/"{plan.former_address}"/"{plan.address}"/\' /etc/vagus/agent.toml')
        echo("  sudo systemctl restart vagus-agent")
    else:
        echo("`sudo vagus-agent doctor` on a node shows why. If this machine has a new name or address, add --address.")
    return False
