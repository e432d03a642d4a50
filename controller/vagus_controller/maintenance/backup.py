"""`vagus-controller backup`: writes settings, keys, accounts and history to one file while the controller runs."""

from __future__ import annotations

import grp
import hashlib
import os
import pwd
import shutil
import sqlite3
import stat
import time
from collections.abc import Iterator, Mapping
from contextlib import closing, suppress
from pathlib import Path
from typing import Final
from urllib.parse import quote

from msgspec import Struct
from msgspec.structs import asdict, replace

from vagus_controller.accounts.files import SESSIONS_FILE
from vagus_controller.config import Config
from vagus_controller.history.archive import sqlite_files
from vagus_controller.joining import issued_keys, registry_file
from vagus_controller.joining.provision import Printer
from vagus_controller.maintenance import backup_file
from vagus_controller.maintenance.backup_file import MAX_BYTES, Manifest, ManifestItem
from vagus_controller.maintenance.machine import as_owner_of
from vagus_controller.models.records import Refused
from vagus_controller.recovery.catalog import all_files
from vagus_controller.settings.files import URLS_DIRECTORY
from vagus_controller.settings.loader import load, load_fleet_key
from vagus_controller.storage.state_file import DamagedFile
from vagus_install import docker, record
from vagus_install.machine import BROKER, CONTROLLER, ETC, UNITS
from vagus_protocol import __version__
from vagus_runtime.durable import replacing

_MAX_ATTEMPTS: Final = 5


def back_up(settings: Path, target: Path, echo: Printer, *, standby_settings: str = "") -> Manifest:
    """Write a backup of this controller to `target`, and return its manifest.

    If `standby_settings` is given, the backup is for setting up a standby controller. The backup then contains
    `standby_settings` in place of this controller's settings, and contains no history. Raises `Refused`,
    `ConfigError` and `OSError`.
    """
    config = load(settings)
    # Fail early on a damaged fleet key or node list, so that a useless backup never replaces a good one.
    load_fleet_key(config)
    registry_file.read(config.http.accounts)
    _check_target(target)
    echo("Reading settings, keys and accounts")
    contents: dict[str, bytes | Path] = {**_read_consistently(settings, config)}
    _replace_damaged(contents, config, target, echo)
    if standby_settings:
        contents[str(settings)] = standby_settings.encode()
    installed = record.read(settings.parent)
    work_dir = target.with_name(f".{target.name}.databases")
    shutil.rmtree(work_dir, ignore_errors=True)
    try:
        work_dir.mkdir(mode=0o700)
        if not standby_settings:
            contents |= _copy_databases(config, work_dir, echo)
        manifest = Manifest(
            v=backup_file.VERSION,
            release=__version__,
            made_at=time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime()),
            settings=str(settings),
            standby=bool(standby_settings),
            written={path: digests for path, digests in installed.written.items() if path in contents},
            ansible=tuple(service for service in installed.ansible if service in (BROKER, CONTROLLER)),
            items=_manifest_items(contents),
        )
        echo(f"Writing {target}")
        with replacing(target, owner=(0, 0)) as stream:
            backup_file.write(stream, manifest, contents)
            backup_file.verify(stream, target)
    except OSError as error:
        raise Refused(f"{target} cannot be written: {error.strerror}. Free some space, or name another file") from None
    finally:
        shutil.rmtree(work_dir, ignore_errors=True)
    size = max(target.stat().st_size / 1e6, 0.1)
    echo(f"Done: fleet {config.fleet}, {len(contents)} files, {size:.1f} MB. It holds all keys: keep it secret.")
    return manifest


def state_files(config: Config) -> list[Path]:
    """Return the paths of the controller's state files, apart from its databases."""
    folder = config.http.accounts
    return sorted((*folder.glob("[!.]*.json"), *(folder / URLS_DIRECTORY).glob("[!.]*")))


def _replace_damaged(contents: dict[str, bytes | Path], config: Config, target: Path, echo: Printer) -> None:
    """Take each damaged file from its second copy. If there is none, refuse to overwrite an earlier backup."""
    for file in all_files(config):
        if (path := os.path.normpath(file.path)) not in contents:
            continue
        try:
            with as_owner_of(file.folder):
                contents[path] = file.recover() or contents[path]
        except DamagedFile as error:
            if target.exists() and target.stat().st_size:
                raise Refused(f"{error}. {target} may have it intact, and is kept: name another file") from None
            echo(f"{path} is damaged, also in this backup: keep your earlier backups")


def _check_target(target: Path) -> None:
    if target.is_dir():
        raise Refused(f"{target} is a folder: name a file, such as {target / 'vagus-backup.tar.gz'}")
    if os.path.lexists(target) and not (target.is_file() and _is_gzip_or_empty(target)):
        raise Refused(f"{target} exists and is not a backup: name another file")


def _is_gzip_or_empty(file: Path) -> bool:
    with file.open("rb") as stream:
        return stream.read(2) in (b"\x1f\x8b", b"")


def _read_consistently(settings: Path, config: Config) -> dict[str, bytes]:
    """Read all files for the backup, as they were at a single moment.

    The controller may change files in the meantime, but always replaces a file atomically. So read all files
    repeatedly, until two rounds in a row give the same result.
    """
    previous = None
    for _ in range(_MAX_ATTEMPTS):
        current: dict[str, bytes] = {}
        for path in _backup_paths(settings, config):
            with suppress(FileNotFoundError), as_owner_of(path.parent):
                if path.stat().st_size + sum(map(len, current.values())) > MAX_BYTES:
                    raise Refused(f"{path} is too large: settings and keys may take {MAX_BYTES >> 20} MB. Move it away")
                if path.is_file():
                    current[os.path.normpath(path)] = path.read_bytes()
        if current == previous:
            return current
        previous = current
    raise Refused("the controller's files keep changing: try again")


def named_files(config: Config) -> dict[str, str]:
    """Return the path of each file that the settings name, by the setting's key."""
    tables: dict[str, Struct | None] = {
        "": config,
        "mqtt.": config.mqtt,
        "http.": config.http,
        "http.oidc.": config.http.oidc,
    }
    tables |= {"heartbeat.": config.heartbeat, "join.": config.join}
    tables |= {f'notify.channel "{channel.name}".': channel for channel in config.notify.channel}
    values = ((prefix + key, path) for prefix, table in tables.items() if table for key, path in asdict(table).items())
    return {key: os.path.normpath(path) for key, path in values if key.endswith("_file") and path}


def _backup_paths(settings: Path, config: Config) -> Iterator[Path]:
    yield settings
    yield issued_keys.path(config.fleet_key_file)
    yield from map(Path, named_files(config).values())
    for folder in ("broker", "controller"):
        yield from (settings.parent / folder).glob("[!.]*")
    for unit in ("vagus-broker", "vagus-controller"):
        yield from Path(UNITS).glob(f"{unit}.service.d/*.conf")
    yield from (path for path in state_files(config) if path.name != SESSIONS_FILE)


def _copy_databases(config: Config, work_dir: Path, echo: Printer) -> dict[str, Path]:
    databases = sqlite_files(config.store.url)
    if not databases:
        echo("The history is in PostgreSQL, and not in this backup: use pg_dump")
    copies = {}
    for database in filter(Path.exists, databases):
        echo(f"Copying {database}")
        copy = work_dir / database.name
        try:
            with closing(sqlite3.connect(copy)) as target:
                target.execute("pragma journal_mode = off")
                address = f"file:{quote(str(database))}?mode=ro"
                with as_owner_of(database.parent), closing(sqlite3.connect(address, uri=True, timeout=30)) as source:
                    # Run a query first, because a query times out if the database is locked. `source.backup` would wait
                    # for the lock forever.
                    source.execute("begin")
                    source.execute("select count(*) from sqlite_master").fetchall()
                    source.backup(target)
        except sqlite3.Error as error:
            if error.sqlite_errorcode & 0xFF not in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB):
                raise Refused(f"{database} cannot be copied to {work_dir.parent}: {error}") from None
            echo(f"{database} is damaged ({error}), and not in this backup")
        else:
            copies[os.path.normpath(database)] = copy
    return copies


def _manifest_items(contents: Mapping[str, bytes | Path]) -> tuple[ManifestItem, ...]:
    """Return the manifest entries for `contents`, with each folder listed before the files in it."""
    folders = {parent for path in contents for parent in Path(path).parents[:-1]}
    items = [_manifest_item(folder) for folder in sorted(folders)]
    for path, content in contents.items():
        if isinstance(content, bytes):
            size, digest = len(content), hashlib.sha256(content)
        else:
            with content.open("rb") as stream:
                size, digest = content.stat().st_size, hashlib.file_digest(stream, "sha256")
        database = isinstance(content, Path)
        items.append(replace(_manifest_item(Path(path)), size=size, sha256=digest.hexdigest(), database=database))
    return tuple(items)


def _manifest_item(path: Path) -> ManifestItem:
    info = path.stat()
    user = group = ""
    with suppress(KeyError):
        user = pwd.getpwuid(info.st_uid).pw_name
        group = grp.getgrgid(info.st_gid).gr_name
    if docker.is_inside() and path.is_relative_to(ETC):
        # In Docker, one user owns everything. Record the owners that a restore without Docker needs.
        user, group = "root", BROKER if path.is_relative_to(f"{ETC}/broker") else CONTROLLER
    return ManifestItem(path=str(path), mode=stat.S_IMODE(info.st_mode) & 0o777, user=user, group=group)
