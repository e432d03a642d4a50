"""Decides which of this machine's files, apart from the tables, a restore leaves alone.

Keys, secrets and drop-ins record no changes that could be merged, and any of them may have been replaced to take access
away. So an intact file stays, and the backup only fills in for one that is missing or damaged.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import Final

from vagus_controller.accounts.access import load_password
from vagus_controller.accounts.files import token_file
from vagus_controller.joining import issued_keys
from vagus_controller.joining.provision import Printer, is_managed_by_ansible
from vagus_controller.maintenance.backup import named_files
from vagus_controller.maintenance.machine import as_owner_of
from vagus_controller.maintenance.newer_state import BackupFiles, has_later_keys, has_same_key, is_same_fleet
from vagus_controller.settings.loader import ConfigError
from vagus_controller.storage import formats
from vagus_controller.storage.comparison import differs_by_one_bit
from vagus_install import authority, record
from vagus_install.machine import CONTROLLER
from vagus_runtime import text

# The broker's files that are derived from the list of nodes, each with a text that it has unless it is damaged.
_DERIVED: Final = {"passwords": ":$", "acl": "topic "}
_URL: Final = re.compile(rb"\w+://")


def has_other_keys(backup: BackupFiles) -> bool:
    """Return whether this machine's keys differ from the backup's, and are not their intact successors."""
    if (is_same := has_same_key(backup)) is None:
        # Without the fleet key, only the authority shows that the keys have changed.
        ca = backup.config.mqtt.ca_file
        return _read_intact(backup, ca) not in (None, backup.get(ca))
    # Ansible changes the keys without a new authority.
    folder = backup.settings.parent
    is_ansible = is_managed_by_ansible(folder) or CONTROLLER in record.read(folder).ansible
    return not (is_same or (is_ansible and is_same_fleet(backup)) or has_later_keys(backup))


def key_files(backup: BackupFiles) -> set[str]:
    """Return the backup's files that only work together with its fleet key or its authority."""
    named = {path for key, path in named_files(backup.config).items() if key.startswith(("fleet", "mqtt.", "join."))}
    in_broker = {path for path in backup.contents if Path(path).parent == backup.settings.parent / "broker"}
    return (named & backup.contents.keys()) | {path for path in in_broker if not path.endswith(".conf")}


def kept_keys(backup: BackupFiles, echo: Printer, *, is_own: bool) -> set[str]:
    """Return the key files that stay. `is_own` is whether the backup is of this very controller."""
    keys, is_ansible = key_files(backup), is_managed_by_ansible(backup.settings.parent)
    derived = {path for path in keys if Path(path).name in _DERIVED}
    damaged = {path for path in derived if _read_intact(backup, path) is None}
    if is_ansible and damaged:
        echo(f"     Unreadable, and needs a run of site.yml: {', '.join(sorted(damaged))}")
    if has_same_key(backup) is False:
        echo("     Newer than the backup, and kept: the fleet's keys")
        return keys - damaged
    return (derived - damaged) | {path for path in keys if (is_own or is_ansible) and _differs(backup, path)}


def kept_settings(backup: BackupFiles, *, is_standby: bool) -> set[str]:
    """Return the secrets, broker settings and drop-ins that stay."""
    config = backup.config
    paths = {os.path.normpath(config.http.token_file), os.path.normpath(config.http.password_file)}
    conf = {path for path in backup.contents if path.endswith(".conf")}
    if not is_standby:
        paths |= conf | ({*named_files(config).values()} - key_files(backup))
    # A drop-in takes effect by existing, so one that the owner has deleted stays away too.
    deleted = {path for path in paths & conf if Path(path).parent.suffix == ".d" and not os.path.lexists(path)}
    return {path for path in paths if path in backup.contents and _differs(backup, path)} | deleted


def without_retired_keys(backup: BackupFiles) -> dict[str, bytes]:
    """Return the backup's issued keys and broker passwords, without those that this machine has retired since."""
    path, files = os.path.normpath(issued_keys.path(backup.config.fleet_key_file)), {}
    passwords = str(backup.settings.parent / "broker/passwords")
    with suppress(ConfigError, ValueError):
        if issued := issued_keys.read(backup.config.fleet_key_file):
            old = formats.parse(backup.get(path) or b"{}", dict[str, str])
            files[path] = issued_keys.encode(old | issued).encode()
            retired = tuple(f"{name}:".encode() for name, salt in issued.items() if salt != old.get(name, ""))
            if lines := backup.get(passwords).splitlines(keepends=True):
                files[passwords] = b"".join(line for line in lines if not line.startswith(retired))
    if backup.get(passwords) and has_same_key(backup) is False and not has_other_keys(backup):
        files[passwords] = b""
    return files


def _differs(backup: BackupFiles, path: str) -> bool:
    return _read_intact(backup, path) not in (None, backup.get(path))


def _read_intact(backup: BackupFiles, path: str) -> bytes | None:
    """Return the content of this machine's file, or None if it cannot do the job that the backup's file does."""
    from cryptography.hazmat.primitives.serialization import load_pem_private_key

    http, old = backup.config.http, backup.get(path)
    with suppress(ConfigError, ValueError, TypeError), as_owner_of(Path(path).parent):
        if path == os.path.normpath(http.token_file):
            # After damage, the controller has made up a token that no script has.
            token = token_file(http.token_file)
            return token.read() if not token.damaged_path.exists() or token.recover() else None
        data = text.read(path, text.MAX_BUNDLE_BYTES)[0]
        content = text.decode(data)
        if path == os.path.normpath(http.password_file):
            return data if load_password(path) else None
        if b"PRIVATE KEY-----" in old:
            load_pem_private_key(content.encode(), None)
        is_damaged = (
            not content.strip()
            or (path == os.path.normpath(backup.config.fleet_key_file) and has_same_key(backup) is None)
            or (b"CERTIFICATE-----" in old and not authority.load_certificates(content))
            or (b"-----BEGIN" in old and differs_by_one_bit(data, old))
            or _DERIVED.get(Path(path).name, "") not in content
            or (_URL.match(old) and "://" not in content)
        )
        return None if is_damaged else data
    return None
