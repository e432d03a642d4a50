"""Manages the releases in /opt/vagus.

This module downloads a release and runs the install-release script. The script activates the release, updates the
systemd units and restarts the units.

Downloaded files stay in the `download` directory until they are installed, so an interrupted download can resume. The
`trial` symlink points to a release that is active, but that the controller has not confirmed yet.
"""

from __future__ import annotations

import fcntl
import hashlib
import json
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from vagus_agent.upgrade import UpgradeError
from vagus_agent.upgrade.source import ReleaseSource
from vagus_protocol.upgrades import UpgradeAnswer, is_older

ROOT: Final = Path("/opt/vagus")


class Installation:
    def __init__(self, echo: Callable[[str], None], root: Path = ROOT) -> None:
        self.echo = echo
        self._root = root
        self._trial = root / "trial"

    @property
    def active(self) -> str:
        return self._release_at("current")

    @property
    def previous(self) -> str:
        return self._release_at("previous")

    def _release_at(self, link: str) -> str:
        return (self._root / link).resolve().name if (self._root / link).is_dir() else ""

    @property
    def on_trial(self) -> bool:
        return self._trial.is_symlink() and self._trial.readlink().name == self.active

    def confirm(self) -> None:
        """Mark the active release as permanent, so that the node does not roll it back by itself."""
        if self._trial.is_symlink():
            self._trial.unlink(missing_ok=True)
            os.sync()

    def upgrade(self, source: ReleaseSource, offer: UpgradeAnswer, *, trial: bool = False) -> None:
        """Download and install the offered release. Raises UpgradeError and OSError."""
        if not offer.digest:
            raise UpgradeError("the controller offers no release: see docs/maintenance.md#upgrade")
        if is_older(offer.version, self.active):
            raise UpgradeError(
                f"the controller offers {offer.version}, and this node has {self.active}: upgrade the controller "
                "first, or go back with `sudo vagus-agent rollback`"
            )
        with self._locked():
            folder = self._download(source, offer)
            if not trial or offer.version != self.active:
                self.confirm()
            if trial and offer.version != self.active:
                # The symlink need not be flushed to disk here. install-release does so before it switches releases.
                self._trial.symlink_to(f"releases/{offer.version}")
            self._run_installer(folder / "install-release", "--release", folder, "--digest", offer.digest, "--upgrade")
            shutil.rmtree(folder.parent)

    def add_etcd(self, source: ReleaseSource) -> bool:
        """Add the etcd client to the active release, and return whether it was missing. Raises UpgradeError, OSError.

        The owner has not asked for an upgrade, so every checksum comes from the installed release, and the controller
        cannot choose what runs.
        """
        with self._locked():
            folder, installer = self._root / "download/etcd", self._root / "install-release"
            shutil.copytree(self._root / "current/index", folder, dirs_exist_ok=True)
            options = ("--release", folder, "--parts", "etcd")
            sums = _discard_damaged(folder)
            for name in self._run_installer(installer, *options, "--missing")["missing"]:
                _save(folder / name, source.fetch(name, sums[name]))
            changed: bool = self._run_installer(installer, *options)["changed"]
            shutil.rmtree(folder)
            return changed

    def roll_back(self) -> None:
        with self._locked():
            self._run_installer(self._root / "install-release", "--rollback", "--restart")
            self.confirm()

    def _download(self, source: ReleaseSource, offer: UpgradeAnswer) -> Path:
        folder = self._root / "download" / offer.digest
        for other in set(folder.parent.glob("*")) - {folder}:
            shutil.rmtree(other, ignore_errors=True)
        self.echo(f"Downloading vagus {offer.version} from the controller")
        _save(folder / "SHA256SUMS", source.fetch("SHA256SUMS", offer.digest))
        sums = _discard_damaged(folder)
        missing = ["install-release", "release.json"]
        # Each round of downloads reveals which files are needed next. The rounds fetch the two files above, then the
        # lock files, then the wheels.
        for _ in range(3):
            for number, name in enumerate(missing, 1):
                if name.endswith(".whl") and number % 10 == 0:
                    self.echo(f"Downloading file {number} of {len(missing)}")
                _save(folder / name, source.fetch(name, sums.get(name, "")))
            missing = self._run_installer(folder / "install-release", "--release", folder, "--upgrade", "--missing")[
                "missing"
            ]
        return folder

    def _run_installer(self, program: Path, *arguments: str | Path) -> dict[str, Any]:
        """Run install-release, pass its progress messages to `echo`, and return its JSON result.

        The script runs outside any virtual environment. It uses the same system Python as the active release.
        """
        command = [_system_python(self._root), "-I", program, "--root", self._root, *arguments]
        with subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
        ) as process:
            assert process.stdout is not None
            assert process.stderr is not None
            failure = ""
            for line in process.stderr:
                if failure or line.startswith("install-release: "):
                    failure += line.removeprefix("install-release: ")
                else:
                    self.echo(line.rstrip())
            output = process.stdout.read()
        if process.returncode != 0:
            raise UpgradeError(failure.strip() or f"install-release ended with status {process.returncode}")
        result: dict[str, Any] = json.loads(output)
        for note in result.get("notes", ()):
            self.echo(f"Note: {note}")
        return result

    @contextmanager
    def _locked(self) -> Iterator[None]:
        folder = os.open(self._root / "releases", os.O_RDONLY)
        try:
            try:
                fcntl.flock(folder, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise UpgradeError("another upgrade is running on this node: wait until it ends") from None
            yield
        finally:
            os.close(folder)


def _save(file: Path, content: bytes) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_bytes(content)


def _discard_damaged(folder: Path) -> dict[str, str]:
    """Delete the files that do not match the folder's SHA256SUMS. Return its checksums by file name."""
    lines = (folder / "SHA256SUMS").read_text(errors="replace").splitlines()
    sums = {name: sha256 for sha256, _, name in (line.partition("  ") for line in lines)}
    for file in [entry for entry in folder.rglob("*") if entry.is_file() and entry.name != "SHA256SUMS"]:
        if hashlib.sha256(file.read_bytes()).hexdigest() != sums.get(str(file.relative_to(folder))):
            file.unlink()
    return sums


def _system_python(root: Path) -> Path:
    """Return the system Python that the active virtual environment links to.

    Only the first symlink is followed. The result is then a path such as /usr/bin/python3, which stays valid after an
    OS upgrade.
    """
    links = (link.readlink() for link in sorted((root / "current/bin").glob("python*")) if link.is_symlink())
    return next((link for link in links if link.is_absolute()), Path("/usr/bin/python3"))
