"""Saves the present controller before a restore replaces it, however damaged it is."""

from __future__ import annotations

import hashlib
import itertools
import os
import shutil
import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from vagus_controller.joining.provision import Printer
from vagus_controller.maintenance.backup import back_up
from vagus_controller.maintenance.backup_file import ManifestItem
from vagus_controller.models.records import Refused
from vagus_controller.settings.loader import ConfigError


def set_aside(settings: Path, files: Iterable[Path], backups: Path, echo: Printer) -> None:
    """Save the stopped controller in the folder `backups`, so that `files` may be replaced. Raises `Refused`.

    A backup file comes first, because `restore` can read it. Any of `files` that it lacks is kept as it is.
    """
    name = _unused_name(backups)
    archive, folder = backups / f"{name}.tar.gz", backups / name
    saved: tuple[ManifestItem, ...] = ()
    if settings.exists():
        with suppress(ConfigError, Refused, OSError):
            backups.mkdir(exist_ok=True)
            saved = back_up(settings, archive, lambda _: None).items
            echo(f"     What is here now is kept in {archive}")
    databases = {item.path + suffix for item in saved if item.database for suffix in ("", "-wal", "-shm")}
    digests = {item.sha256 for item in saved if item.sha256}
    present = {file for file in files if os.path.isfile(file) and str(file) not in databases}
    if unsaved := sorted(file for file in present if not digests or _digest(file) not in digests):
        _keep(unsaved, folder)
        echo(f"     Files that could not go into a backup file are kept as they are in {folder}")


def _unused_name(backups: Path) -> str:
    stem = f"vagus-before-restore-{time.strftime('%Y%m%d-%H%M%S', time.gmtime())}"
    names = (f"{stem}-{count}" if count else stem for count in itertools.count())
    return next(name for name in names if not any(backups.glob(f"{name}*")))


def _digest(file: Path) -> str | None:
    with suppress(OSError), file.open("rb") as stream:
        return hashlib.file_digest(stream, "sha256").hexdigest()
    return None


def _keep(files: Iterable[Path], folder: Path) -> None:
    """Keep each file below `folder`, under its full path."""
    for file in files:
        target = folder / file.relative_to("/")
        try:
            folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            target.parent.mkdir(parents=True, exist_ok=True)
            try:
                # A link needs no free space and no readable content. A restore never changes a file in place.
                os.link(file, target, follow_symlinks=False)
            except OSError:
                shutil.copy2(file, target, follow_symlinks=False)
        except OSError as error:
            shutil.rmtree(folder, ignore_errors=True)
            raise Refused(
                f"nothing was changed: {file} cannot be saved in {folder.parent}: {error.strerror}. "
                "Free some space there, or move that file away"
            ) from None
    os.sync()
