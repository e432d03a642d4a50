"""Finds what this machine knows to be newer than a backup, so that a restore gives nobody their access back."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from vagus_controller.accounts.access import load_password
from vagus_controller.accounts.entries import creation_times
from vagus_controller.accounts.files import AccountsFile, accounts_file, token_file
from vagus_controller.accounts.model import Accounts
from vagus_controller.config import Config
from vagus_controller.joining import issued_keys, registry_file
from vagus_controller.joining.provision import Printer
from vagus_controller.joining.registry import Registry
from vagus_controller.maintenance import keys
from vagus_controller.maintenance.machine import as_owner_of
from vagus_controller.recovery.catalog import TABLES
from vagus_controller.settings.loader import ConfigError, read_fleet_key
from vagus_controller.storage import formats
from vagus_controller.storage.tables import Restored, Restoring
from vagus_runtime import text


class BackupFiles(NamedTuple):
    """A backup's files by path, the path of its settings file, and those settings."""

    contents: Mapping[str, bytes]
    settings: Path
    config: Config

    def get(self, path: str | Path) -> bytes:
        return self.contents.get(os.path.normpath(path), b"")


def is_same_fleet(backup: BackupFiles) -> bool:
    """Return whether this machine's state and the backup come from the same setup."""
    return has_same_key(backup) is True or _shares_history(backup)


def has_later_keys(backup: BackupFiles) -> bool:
    """Return whether this fleet has changed its keys since the backup, which also gave it a later authority."""
    if has_same_key(backup) is not False or keys.pending_folder(backup.settings).exists():
        return False
    from cryptography.x509 import load_pem_x509_certificate

    with suppress(OSError, ValueError):
        file = Path(backup.config.mqtt.ca_file)
        here, old = map(load_pem_x509_certificate, (file.read_bytes(), backup.get(file)))
        return here != old and here.not_valid_before_utc >= old.not_valid_before_utc and _shares_history(backup)
    return False


def newer_files(backup: BackupFiles, restoring: Restoring, echo: Printer, *, is_own: bool) -> dict[str, bytes]:
    """Return the files that take the place of the backup's, and print how they differ.

    `is_own` is whether the backup is of this very controller.
    """
    results = [_keys(backup), *(_own_secrets(backup) if is_own else ())]
    for table in (table for table in TABLES if table.is_used(backup.config) and restoring.folder.is_dir()):
        try:
            with as_owner_of(restoring.folder):
                results.append(table.keep_newer(restoring))
        except ConfigError:
            # A damaged file is a reason to restore, so it must not stop the restore.
            echo(f"     {table.name} was unreadable, and is now as in the backup: repeat any later removal or change")
    if removed := [name for result in results for name in result.removed]:
        echo(f"     Removed since the backup, and not restored: {', '.join(removed)}")
    if revived := [name for result in results for name in result.revived]:
        echo(f"     Removed since the backup, and now notified again: {', '.join(revived)}")
    if newer := [name for result in results for name in result.newer]:
        echo(f"     Newer than the backup, and kept: {', '.join(newer)}")
    return {os.path.normpath(path): data for result in results for path, data in result.files.items()}


def has_same_key(backup: BackupFiles) -> bool | None:
    """Return None if this machine has no usable fleet key."""
    file = Path(backup.config.fleet_key_file)
    try:
        return read_fleet_key(file).hex() in text.decode(backup.get(file)).lower()
    except ConfigError:
        return None


def _shares_history(backup: BackupFiles) -> bool:
    """Return whether this machine and the backup agree on the exact time of a node's join or of a new account."""
    folder = backup.config.http.accounts
    if not folder.is_dir():
        return False
    with suppress(ConfigError, ValueError), as_owner_of(folder):
        both = AccountsFile(folder).read(), formats.parse(backup.get(accounts_file(folder).path), Accounts)
        here, old = map(creation_times, both)
        if here & old:
            return True
    with suppress(ConfigError, ValueError), as_owner_of(folder):
        lists = registry_file.read(folder), formats.parse(backup.get(folder / registry_file.FILE_NAME), Registry)
        here, old = ({node.joined_at for node in each.nodes if node.joined_at} for each in lists)
        return bool(here & old)
    return False


def _keys(backup: BackupFiles) -> Restored:
    config, files = backup.config, {}
    with suppress(ConfigError, ValueError):
        if issued := issued_keys.read(config.fleet_key_file):
            path = issued_keys.path(config.fleet_key_file)
            files[path] = issued_keys.encode(formats.parse(backup.get(path) or b"{}", dict[str, str]) | issued).encode()
    if not has_later_keys(backup):
        return Restored(files)
    mqtt, broker = config.mqtt, backup.settings.parent / "broker"
    named = [config.fleet_key_file, mqtt.password_file, mqtt.ca_file, mqtt.cert_file, mqtt.key_file]
    named += [config.join.certificate_file] if config.join else []
    for path in (*map(Path, filter(None, named)), *(path for path in broker.glob("[!.]*") if path.suffix != ".conf")):
        with suppress(OSError), as_owner_of(path.parent):
            if backup.get(path):
                files[path] = path.read_bytes()
    return Restored(files, newer=["the fleet's keys"])


def _own_secrets(backup: BackupFiles) -> Iterator[Restored]:
    """Keep the operator's token and password if the owner has replaced them."""
    http, token, secrets = backup.config.http, token_file(backup.config.http.token_file), {}
    with suppress(ConfigError), as_owner_of(token.folder):
        # After damage, the controller has made up a token that no script has.
        if (data := token.read()) and (token.recover() or not token.damaged_path.exists()):
            secrets[token.path] = data
    with suppress(ConfigError, OSError), as_owner_of(Path(http.password_file).parent):
        if http.password_file and load_password(http.password_file):
            secrets[Path(http.password_file)] = Path(http.password_file).read_bytes()
    for path, data in secrets.items():
        if backup.get(path) not in (b"", data):
            yield Restored({path: data}, newer=[str(path)])
