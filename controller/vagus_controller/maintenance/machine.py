"""Host helpers for the maintenance commands: settings files, systemd units and the maintenance lock."""

from __future__ import annotations

import fcntl
import os
import pwd
import signal
import stat
import tempfile
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

from vagus_controller.config import Config, JoinConfig
from vagus_controller.joining import endpoints
from vagus_controller.joining.provision import Printer
from vagus_controller.models.records import Refused
from vagus_controller.settings.loader import ConfigError, load
from vagus_install import authority, docker, names
from vagus_install.machine import MAINTENANCE_LOCK
from vagus_install.system import LocalSystem
from vagus_runtime import durable
from vagus_runtime.service_user import acting_as

BROKER_DATABASE: Final = Path("/var/lib/vagus-broker/mosquitto.db")


@contextmanager
def maintenance_lock() -> Iterator[None]:
    """Hold the maintenance lock, so that only one maintenance command runs at a time.

    Without the lock, for example, a backup made during a key rotation could contain keys that no node has.
    """
    if docker.is_inside():
        LocalSystem().require_root_and_systemd()
    elif os.geteuid() != 0:
        raise Refused("this needs root: run it with sudo")
    with os.fdopen(os.open(MAINTENANCE_LOCK, os.O_RDWR | os.O_CREAT, 0o600)) as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Refused("another backup, restore or key change is running here: wait until it ends") from None
        yield


@contextmanager
def ignoring(*signals: signal.Signals) -> Iterator[None]:
    """Ignore `signals` for the length of a block. The programs that the block starts inherit that."""
    with ExitStack() as undo:
        for number in signals:
            undo.callback(signal.signal, number, signal.signal(number, signal.SIG_IGN))
        yield


@contextmanager
def outlasting_terminal(echo: Printer) -> Iterator[Printer]:
    """Let a block run to its end although the SSH session drops. Yield an `echo` that cannot fail."""

    def try_echo(text: str) -> None:
        with suppress(OSError):
            echo(text)

    with ignoring(signal.SIGHUP):
        yield try_echo


def require_writable(folder: Path) -> None:
    """Call this before stopping the controller, which may hold removals that it cannot save. Raises `Refused`."""
    try:
        with suppress(FileNotFoundError), as_owner_of(folder), tempfile.TemporaryFile("wb", 0, dir=folder) as probe:
            probe.write(b"\n")
    except OSError as error:
        raise Refused(f"{folder} cannot be written: {error.strerror}. Free some space, or check the disk") from None


def as_owner_of(folder: Path) -> AbstractContextManager[None]:
    """Temporarily act as the service user who owns `folder`.

    That user could place a symlink in the folder. Following the symlink as root could expose or overwrite any file.
    """
    name = ""
    with suppress(KeyError, OSError):
        # Use the owner of the outermost folder that does not belong to root. That owner could have replaced any folder
        # below with a symlink.
        owners = (path.stat().st_uid for path in (*reversed(folder.parents), folder))
        name = pwd.getpwuid(next(filter(None, owners), 0)).pw_name
    return acting_as("" if name == "root" else name)


def parse_settings(data: bytes, name: str) -> Config:
    """Parse controller settings from bytes. Raises `ConfigError`, whose messages use `name` as the file name."""
    with tempfile.NamedTemporaryFile() as file:
        file.write(data)
        file.flush()
        try:
            return load(Path(file.name))
        except ConfigError as error:
            raise ConfigError([line.replace(file.name, name) for line in error.errors]) from None


def write_settings(settings: Path, text: str) -> None:
    """Validate `text`, then write it to the settings file. Invalid settings leave the file unchanged."""
    parse_settings(text.encode(), f"{settings} (not changed)")
    durable.write(settings.resolve(), text.encode(), stat.S_IMODE(settings.stat().st_mode))


def validate_address(address: str, join: JoinConfig | None = None) -> str:
    """Validate a host name or address and return its canonical form.

    If `join` is given and has failover, the address must also be reachable while Tailscale is down. Raises `Refused`.
    """
    if not names.is_host(address):
        raise Refused(f"{address!r} is neither an address nor a host name")
    if (
        join is not None
        and not join.monitor_only
        and (problem := endpoints.endpoint_error(f"{url_host(address)}:{join.port}", join))
    ):
        raise Refused(f"{address}: {problem}. Give the machine's public name or address")
    return authority.canonical(address)


def url_host(address: str) -> str:
    return f"[{address}]" if ":" in address else address


def systemctl(*arguments: str) -> None:
    LocalSystem().run("systemctl", *arguments)


def stop(*units: str) -> None:
    """Stop systemd units, skipping any that are not installed."""
    for unit in units:
        if LocalSystem().call("systemctl", "cat", unit).returncode == 0:
            systemctl("stop", unit)
