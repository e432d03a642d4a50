"""What the maintenance commands need of the controller's machine: settings, units, and one command at a time."""

from __future__ import annotations

import fcntl
import os
import pwd
import stat
import tempfile
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path
from typing import Final

from vagus_controller.config import Config, Join
from vagus_controller.config_file import ConfigError, load
from vagus_controller.joining import endpoints
from vagus_controller.records import Refused
from vagus_install import authority, names
from vagus_install.machine import MAINTENANCE_LOCK
from vagus_install.system import System
from vagus_runtime import durable
from vagus_runtime.service_user import acting_as

BROKER_DATABASE: Final = Path("/var/lib/vagus-broker/mosquitto.db")


@contextmanager
def exclusively() -> Iterator[None]:
    """A backup in the middle of a key change would hold keys that no node has."""
    if os.geteuid() != 0:
        raise Refused("this needs root: run it with sudo")
    with os.fdopen(os.open(MAINTENANCE_LOCK, os.O_RDWR | os.O_CREAT, 0o600)) as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Refused("another backup, restore or key change is running here: wait until it ends") from None
        yield


def as_owner_of(folder: Path) -> AbstractContextManager[None]:
    """In a service's own folder root acts as that service, so that a link there leads nowhere that it may not go."""
    name = ""
    with suppress(KeyError, OSError):
        # The outermost counts: a folder below it may be a link too.
        owners = (each.stat().st_uid for each in (*reversed(folder.parents), folder))
        name = pwd.getpwuid(next(filter(None, owners), 0)).pw_name
    return acting_as("" if name == "root" else name)


def parsed_settings(data: bytes, name: str) -> Config:
    """`name`: what error messages call them. Raises ConfigError."""
    with tempfile.NamedTemporaryFile() as file:
        file.write(data)
        file.flush()
        try:
            return load(Path(file.name))
        except ConfigError as error:
            raise ConfigError([each.replace(file.name, name) for each in error.mistakes]) from None


def write_settings(settings: Path, text: str) -> None:
    """Only sound ones."""
    parsed_settings(text.encode(), f"{settings} (not changed)")
    durable.write(settings.resolve(), text.encode(), stat.S_IMODE(settings.stat().st_mode))


def checked_address(address: str, join: Join | None = None) -> str:
    """In its usual spelling. With `join`, it must work while Tailscale is down. Raises Refused."""
    if not names.is_host(address):
        raise Refused(f"{address!r} is neither an address nor a host name")
    if join is not None and (fault := endpoints.fault(f"{url_host(address)}:{join.port}", join)):
        raise Refused(f"{address}: {fault}. Give the machine's public name or address")
    return authority.canonical(address)


def url_host(address: str) -> str:
    return f"[{address}]" if ":" in address else address


def systemctl(*arguments: str) -> None:
    System().run("systemctl", *arguments)


def stop(*units: str) -> None:
    """Also units that are not installed."""
    for unit in units:
        if System().call("systemctl", "cat", unit).returncode == 0:
            systemctl("stop", unit)
