"""installed.json: what vagus did to this machine. It tells a user's edits from our files, lets an interrupted run go
on, and tells uninstall what to undo."""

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
from vagus_install.system import System
from vagus_runtime import durable

NAME: Final = "installed.json"


@dataclass
class Record:
    # Path → digests of what vagus last wrote there.
    written: dict[str, list[str]] = field(default_factory=dict)
    # Unit → "restart" or "reload": it has not taken up a changed file yet.
    pending: dict[str, str] = field(default_factory=dict)
    addresses: list[str] = field(default_factory=list)
    # Commands that undo changes outside vagus' own files.
    undo: list[list[str]] = field(default_factory=list)
    # The services that an inventory describes.
    ansible: list[str] = field(default_factory=list)
    # An etcd that no known installer made answered at setup.
    etcd_by_port: bool = False
    # The Tailscale routes that setup or Ansible advertised. vagus-discover restores them if they are withdrawn.
    advertised: list[str] = field(default_factory=list)
    # vagus-discover removed the user's kubeadm.conf because the cluster was gone, and restores it with the cluster.
    kubeadm_drop_in_removed: bool = False


def digest(content: str) -> str:
    return hashlib.sha256(content.encode(errors="surrogateescape")).hexdigest()[:16]


def read(folder: Path) -> Record:
    """Without a usable record, every file counts as the user's."""
    try:
        stored, empty = json.loads((folder / NAME).read_bytes()), Record()
        known = [each.name for each in fields(Record)]
        return Record(**{key: stored[key] for key in known if type(stored.get(key)) is type(getattr(empty, key))})
    except (OSError, ValueError, AttributeError, RecursionError):
        return Record()


def save(folder: Path, record: Record) -> None:
    if record != read(folder):
        durable.write(folder / NAME, json.dumps(asdict(record), indent=1, sort_keys=True).encode() + b"\n")


@contextmanager
def changing(system: System) -> Iterator[Record]:
    """One writer at a time. Saves the record at the end, also after a failure."""
    folder = system.path(ETC)
    if not folder.exists():
        folder.mkdir(parents=True)
        folder.chmod(0o755)
    with durable.directory_of(folder / NAME) as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        record = read(folder)
        try:
            yield record
        finally:
            save(folder, record)
