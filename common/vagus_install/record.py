"""Reads and writes installed.json, the record of what vagus has done to this machine.

The installer uses the record for three things: to detect which files the user has edited, to resume an interrupted run,
and to undo its changes when vagus is uninstalled.
"""

from __future__ import annotations

import fcntl
import hashlib
import json
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field, fields
from pathlib import Path
from typing import Final

from vagus_install.machine import ETC
from vagus_install.system import LocalSystem
from vagus_runtime import durable

FILE_NAME: Final = "installed.json"


@dataclass
class InstallRecord:
    # For each path, the digests of the content that vagus last wrote there.
    written: dict[str, list[str]] = field(default_factory=dict)
    # Units that still need a "restart" or "reload" to pick up a changed file.
    pending: dict[str, str] = field(default_factory=dict)
    addresses: list[str] = field(default_factory=list)
    # Commands that undo the installer's changes to Tailscale and the firewall. Uninstalling runs them.
    undo: list[list[str]] = field(default_factory=list)
    # The services that Ansible manages on this machine.
    ansible: list[str] = field(default_factory=list)
    # True if setup found an etcd only by its open port, without recognizing how it was installed.
    etcd_by_port: bool = False
    # The Tailscale routes that setup or Ansible advertised. vagus-discover restores them if they are withdrawn.
    advertised: list[str] = field(default_factory=list)
    # True if vagus-discover removed the user's kubeadm.conf because the cluster was gone. The file is restored when the
    # cluster returns.
    kubeadm_drop_in_removed: bool = False
    # The HOST:PORT of the join line. The node can download the etcd client there.
    join_address: str = ""


def digest(content: str) -> str:
    return hashlib.sha256(content.encode(errors="surrogateescape")).hexdigest()[:16]


def read(folder: Path) -> InstallRecord:
    """Load installed.json. If it is missing or damaged, return an empty record, in which no file is marked as ours."""
    try:
        stored, empty = json.loads((folder / FILE_NAME).read_bytes()), InstallRecord()
        names = [item.name for item in fields(InstallRecord)]
        return InstallRecord(
            **{key: stored[key] for key in names if type(stored.get(key)) is type(getattr(empty, key))}
        )
    except (OSError, ValueError, AttributeError, RecursionError):
        return InstallRecord()


def save(folder: Path, record: InstallRecord) -> None:
    if record != read(folder):
        durable.write(folder / FILE_NAME, json.dumps(asdict(record), indent=1, sort_keys=True).encode() + b"\n")


@contextmanager
def edit(system: LocalSystem) -> Iterator[InstallRecord]:
    """Lock and yield the install record. It is saved on exit, even after an exception."""
    folder = system.path(ETC)
    if not folder.exists():
        folder.mkdir(parents=True)
        folder.chmod(0o755)
    with durable.open_directory(folder / FILE_NAME) as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        record = read(folder)
        try:
            yield record
        finally:
            save(folder, record)
