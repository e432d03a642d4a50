"""Lists what stays on a machine after vagus is removed, above all the files that contain keys."""

from __future__ import annotations

import tomllib
from collections.abc import Iterator
from pathlib import PurePosixPath
from typing import Final

from vagus_install.machine import AGENT, AGENT_TOML, BROKER, CONTROLLER, CONTROLLER_TOML, ETC
from vagus_install.system import LocalSystem

# The copies that `vagus-controller restore` makes, and the file names that the manual suggests.
_BACKUPS: Final = ("/var/backups/vagus-*", "/root/vagus-backup*.tar.gz", "/root/standby.tar.gz")
_DELETED: Final = (ETC, "/opt/vagus", *(f"/var/lib/{user}" for user in (AGENT, CONTROLLER, BROKER)))
_SECRET_SETTINGS: Final = frozenset(
    ("fleet_key_file", "keys_file", "key_file", "password_file", "token_file", "client_secret_file", "url_file")
)
_FOLDER_SETTINGS: Final = frozenset(("state_dir", "accounts_dir", "release"))
# These tables name files that belong to other programs.
_FOREIGN_TABLES: Final = frozenset(("etcd", "kubernetes"))


def backups(system: LocalSystem) -> list[str]:
    files = sorted(file for pattern in _BACKUPS for file in system.glob(pattern))
    return [f"/{file.relative_to(system.root)}, a backup with ALL KEYS of the fleet" for file in files]


def find(system: LocalSystem, *, controller: bool, everything: bool) -> list[str]:
    """Describe each thing that uninstalling will leave. Call this first, because it reads the settings.

    `controller` is whether this machine's controller is removed, and `everything` whether nothing of vagus remains.
    """
    found = backups(system) if everything else []
    for settings in (AGENT_TOML, CONTROLLER_TOML) if controller else (AGENT_TOML,):
        found += _named_in(system, settings)
    for file in system.glob("/etc/wireguard/*.conf"):
        if file.is_file() and "Written by Ansible (role vagus_backup)" in file.read_text(errors="replace"):
            found.append(f"/{file.relative_to(system.root)}, which has the backup's WireGuard KEY")
    if controller:
        found.append("any other backup or standby controller file that you made; each has ALL KEYS of the fleet")
    if everything:
        if packages := sorted(set((system.read(f"{ETC}/packages") or "").split())):
            found.append(f"the packages that were installed for vagus: sudo apt-get purge {' '.join(packages)}")
        if "mosquitto" not in packages and system.path(f"{ETC}/broker").exists() and system.has("mosquitto"):
            found.append("the broker's package; unless another program uses it: sudo apt-get purge mosquitto")
        if system.path("/root/.cache/vagus-release").exists():
            found.append("/root/.cache/vagus-release, the cache of scripts/build-release")
        found.append("the log in the journal, and any clone, release folder or bug report that you put here")
    return list(dict.fromkeys(found))


def _named_in(system: LocalSystem, settings: str) -> Iterator[str]:
    """Describe the files and databases that `settings` names outside vagus's own directories."""
    try:
        values = list(_walk(tomllib.loads(system.read(settings) or "")))
    except (tomllib.TOMLDecodeError, RecursionError):
        yield f"any key file that {settings} names in another directory; the file could not be parsed"
        return
    for table, key, value in values:
        if key in _SECRET_SETTINGS and _stays(system, value):
            yield f"{value}, which has a KEY or password ({key})"
        elif key in _FOLDER_SETTINGS and _stays(system, value):
            yield f"{value} ({key})"
        elif (table, key) == ("store", "url") and not value.startswith("sqlite:"):
            yield "the history in your PostgreSQL database"
        elif (table, key) == ("store", "url") and _stays(system, file := value.removeprefix("sqlite:///")):
            yield f"{file}, the history, and the charts in the file next to it"


def _walk(value: object, table: str = "", key: str = "") -> Iterator[tuple[str, str, str]]:
    """Yield the table, key and value of every string setting."""
    if isinstance(value, str):
        yield table, key, value
    elif isinstance(value, list):
        for item in value:
            yield from _walk(item, table, key)
    elif isinstance(value, dict) and key not in _FOREIGN_TABLES:
        for name, item in value.items():
            yield from _walk(item, key, name)


def _stays(system: LocalSystem, name: str) -> bool:
    path = PurePosixPath(name)
    return path.is_absolute() and not any(map(path.is_relative_to, _DELETED)) and system.path(name).exists()
