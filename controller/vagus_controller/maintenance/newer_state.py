"""Finds what this machine knows to be newer than a backup, so that a restore gives nobody their access back."""

from __future__ import annotations

import os
import shlex
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from vagus_controller.accounts.entries import creation_times
from vagus_controller.accounts.files import AccountsFile, accounts_file
from vagus_controller.accounts.model import Accounts
from vagus_controller.config import Config
from vagus_controller.joining import registry_file
from vagus_controller.joining.provision import Printer
from vagus_controller.joining.registry import Registry
from vagus_controller.maintenance import keys
from vagus_controller.maintenance.machine import as_owner_of
from vagus_controller.recovery.catalog import TABLES
from vagus_controller.settings.loader import ConfigError, read_fleet_key
from vagus_controller.storage import formats
from vagus_controller.storage.state_file import DamagedFile, StateFile
from vagus_controller.storage.tables import Restoring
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


def newer_files(backup: BackupFiles, restoring: Restoring, echo: Printer) -> dict[str, bytes]:
    """Return the files that take the place of the backup's, and print how they differ."""
    results = []
    for table in (table for table in TABLES if table.is_used(backup.config) and restoring.folder.is_dir()):
        try:
            with as_owner_of(restoring.folder):
                _use_second_copy(table.file(restoring.folder))
                results.append(table.keep_newer(restoring))
        except ConfigError:
            # A damaged file is a reason to restore, so it must not stop the restore.
            echo(f"     {table.name} was unreadable, and is now as in the backup: repeat any later removal or change")
    if (recovered := [name for result in results for name in result.recovered]) and restoring.undoes_changes:
        echo(f"     Lost here, and now as in the backup, so repeat any later removal or change: {', '.join(recovered)}")
    if newer := [name for result in results for name in result.newer]:
        echo(f"     Newer than the backup, and kept: {', '.join(newer)}")
    left_out = {name: command for result in results for name, command in result.left_out.items()}
    if left_out and restoring.undoes_changes:
        echo("     Removed or changed since the backup, and not restored. To bring one back, run its command:")
        for name, arguments in left_out.items():
            command = (
                ("vagusctl", *arguments)
                if arguments
                else ("vagus-controller", "restore", restoring.file, "--only", name)
            )
            echo(f"       {name}: sudo {shlex.join(map(str, command))}")
    return {os.path.normpath(path): data for result in results for path, data in result.files.items()}


def _use_second_copy(file: StateFile) -> None:
    """Replace a missing or unreadable file with its second copy, which knows of removals that the backup may lack."""
    with suppress(DamagedFile):
        if file.read() is not None:
            return
    if data := next(map(file.copies.read, file.copies.checksums()), None):
        file.write(data)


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
