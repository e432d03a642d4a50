#!/usr/bin/env python3
"""Puts a release of vagus on this node, beside those that are there, and switches between them.

ROOT/releases/VERSION   a virtual environment each. RECORD in it is written last: without it a release is half-made, is
                        never switched to, and is made anew
ROOT/current            leads to the active one; replaced by rename, so at every moment it leads somewhere whole
ROOT/previous           leads to the one that was active before: where --rollback goes
ROOT/install-release    this program, for later
/usr/local/bin          has links to the programs, where ROOT is the default one

Settings and units are no part of a release. Those that one ran with are kept in its folder when another is activated,
and come back with it as far as it needs them.

Python's standard library alone, and no network. All that a release needs is verified before anything is changed. It
must parse on every Python 3.7 or newer, to say there that it is too old.
"""

from __future__ import annotations

import argparse
import contextlib
import fcntl
import hashlib
import json
import os
import platform
import re
import shutil
import subprocess
import sys
import zipfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

OLDEST = (3, 11)
DEFAULT_ROOT = "/opt/vagus"
# Where every shell, and sudo, look for programs.
COMMANDS = "/usr/local/bin"
RECORD = "vagus-release.json"
# Each part's packages, and what of them must load before a release counts as made.
PARTS = {
    "agent": "vagus_agent.daemon, pyroute2",
    "etcd": "etcd3",
    "controller": "vagus_controller.daemon, vagus_controller.ctl",
    "oidc": "authlib, httpx2",
}
SETTINGS, UNITS = "/etc/vagus", "/etc/systemd/system"
PROGRAMS = {"vagus-agent": "agent", "vagus-controller": "controller", "vagusctl": "controller"}
# What of a lock is not installed, but installs.
TOOL = "pip"
_VERSION = re.compile(r"[0-9][0-9A-Za-z.+!]*")
_LOCK_LINE = re.compile(
    r"([A-Za-z0-9._-]+)==(\S+) --hash=sha256:([0-9a-f]{64})  # ([a-z]+(?: [a-z]+)*): (\S+)( \((?:pure|compile)\))?"
)
_SUMS_LINE = re.compile(r"([0-9a-f]{64})  (\S.*)")
# Byte code beside the sources, and pip's own copies: of the size of what is unpacked.
_ROOM_FACTOR = 2.5
_SLOW_S = 1800


class Refused(Exception):
    """Why nothing was done, or what failed, in words for the person at the node."""


class Requirement(NamedTuple):
    """A line of a lock. `build`: how a wheel is made of a source file, in the locks that a release is built from."""

    name: str
    version: str
    sha256: str
    parts: tuple[str, ...]
    file: str
    build: str = ""

    @property
    def line(self) -> str:
        return f"{self.name}=={self.version} --hash=sha256:{self.sha256}"


# --- what a release holds --------------------------------------------------------------------------------------------


def platform_of(machine: str, bits: int) -> str:
    """The platform whose wheels fit. A 32-bit system on a 64-bit kernel, as on many Pis, calls its machine aarch64."""
    if bits == 64 and machine in ("x86_64", "aarch64"):
        return machine
    if bits == 32 and machine in ("armv7l", "armv8l", "aarch64"):
        return "armv7l"
    if machine == "armv6l":
        raise Refused("this is an ARMv6 processor (Pi 1, Pi Zero): vagus needs ARMv7 or newer")
    raise Refused(f"{machine} ({bits}-bit) is not supported: vagus runs on x86_64, aarch64 and armv7l")


def read_sums(text: str) -> dict[str, str]:
    """File → SHA-256, of SHA256SUMS."""
    sums = {}
    for number, line in enumerate(text.splitlines(), 1):
        match = _SUMS_LINE.fullmatch(line)
        if match is None or match[2].startswith("/") or ".." in match[2].split("/"):
            raise Refused(f"SHA256SUMS line {number} is corrupt: copy the release again")
        sums[match[2]] = match[1]
    return sums


def read_lock(text: str, name: str) -> list[Requirement]:
    found = []
    for number, line in enumerate(text.splitlines(), 1):
        if line and not line.startswith("#"):
            match = _LOCK_LINE.fullmatch(line)
            if match is None:
                raise Refused(f"{name} line {number} is corrupt: copy the release again")
            build = (match[6] or "").strip(" ()")
            found.append(Requirement(match[1], match[2], match[3], tuple(match[4].split()), match[5], build))
    return found


def versions_kept(serials: dict[str, int], needed: Sequence[str | None], keep: int) -> list[str]:
    """Of the whole releases, by the order in which they were made: the `needed`, filled up to `keep` by the newest."""
    kept = list(dict.fromkeys(version for version in needed if version is not None))
    for version in sorted(serials, key=lambda each: -serials[each]):
        if version not in kept and len(kept) < keep:
            kept.append(version)
    return kept


class Release:
    """A release directory. Whatever is read from it was verified against SHA256SUMS."""

    def __init__(self, folder: Path, digest: str = "") -> None:
        self.folder = folder
        try:
            content = (folder / "SHA256SUMS").read_bytes()
        except OSError as error:
            raise Refused(f"{folder} is not a vagus release: SHA256SUMS: {error.strerror}") from None
        if digest and hashlib.sha256(content).hexdigest() != digest.lower():
            raise Refused(f"{folder}: SHA256SUMS does not match --digest")
        self.sums = read_sums(_text(content, "SHA256SUMS"))
        try:
            about = json.loads(self._read("release.json"))
            self.version, self.targets = str(about["version"]), dict(about["targets"])
        except (ValueError, KeyError, TypeError):
            raise Refused(f"{folder}/release.json is corrupt: copy the release again") from None
        _check_version(self.version)

    def wheels(self, target: str, parts: Sequence[str]) -> dict[Requirement, Path]:
        """What `parts` need on `target`, and pip itself, each with its wheel: whole and unchanged."""
        name = f"locks/{target}.txt"
        places = {sha256: path for path, sha256 in self.sums.items() if path.endswith(".whl")}
        found = {}
        for each in read_lock(_text(self._read(name), name), name):
            if TOOL in each.parts or set(parts) & set(each.parts):
                path = places.get(each.sha256)
                if path is None:
                    raise Refused(f"{name} requires {each.name} {each.version}, which SHA256SUMS does not list")
                self._verify(path)
                found[each] = self.folder / path
        return found

    def check_node(self, node: Node) -> None:
        if node.target not in self.targets:
            raise Refused(
                f"this node is {node.platform} with Python {node.python}; release {self.version} has wheels for "
                f"{', '.join(sorted(self.targets))}. Build it with scripts/build-release --platform {node.platform} "
                f"--python {node.python}, or run the installer with one of those Python versions"
            )
        needed = tuple(self.targets[node.target].get("glibc", ()))
        if node.glibc < needed:
            has = f"has {_dotted(node.glibc)}" if node.glibc else "has another C library, such as musl"
            raise Refused(f"the wheels need glibc {_dotted(needed)} or newer; this system {has}")

    def _read(self, name: str) -> bytes:
        self._verify(name)
        return (self.folder / name).read_bytes()

    def _verify(self, name: str) -> None:
        if name not in self.sums:
            raise Refused(f"SHA256SUMS does not list {name}: the release is incomplete")
        try:
            with (self.folder / name).open("rb") as file:
                sha256 = hashlib.sha256()
                for block in iter(lambda: file.read(1 << 20), b""):
                    sha256.update(block)
        except OSError as error:
            raise Refused(f"{self.folder / name}: {error.strerror}; copy the release again") from None
        if sha256.hexdigest() != self.sums[name]:
            raise Refused(f"{self.folder / name} does not match SHA256SUMS: it is corrupt or was tampered with")


# --- what this node is -----------------------------------------------------------------------------------------------


class Node(NamedTuple):
    platform: str
    python: str
    # () where it is another C library.
    glibc: tuple[int, ...]

    @property
    def target(self) -> str:
        return f"{self.platform}-cp{self.python.replace('.', '')}"


def this_node() -> Node:
    if sys.version_info < OLDEST:
        raise Refused(
            f"{sys.executable} is Python {platform.python_version()}; vagus needs {_dotted(OLDEST)} or newer, as in "
            "Debian 12 and Raspberry Pi OS 12"
        )
    if sys.implementation.name != "cpython":
        raise Refused(f"{sys.executable} is {sys.implementation.name}; vagus needs CPython")
    try:
        import venv  # noqa: F401
    except ImportError:
        raise Refused(f"{sys.executable} has no venv module: apt-get install python3-venv") from None
    name, version = platform.libc_ver()
    glibc = tuple(int(part) for part in version.split(".") if part.isdigit()) if name == "glibc" else ()
    bits = 64 if sys.maxsize > 2**32 else 32
    return Node(platform_of(os.uname().machine, bits), _dotted(sys.version_info[:2]), glibc)


# --- what is installed -----------------------------------------------------------------------------------------------


class Tree:
    """ROOT: releases side by side, and the two links."""

    def __init__(self, root: Path) -> None:
        self.root = root
        for link in ("current", "previous"):
            if os.path.lexists(root / link) and not (root / link).is_symlink():
                raise Refused(f"{root / link} is not a symlink, so vagus did not create it: move it away first")

    @property
    def active(self) -> str | None:
        return self._named_by("current")

    @property
    def previous(self) -> str | None:
        return self._named_by("previous")

    def _named_by(self, link: str) -> str | None:
        try:
            version = Path(os.readlink(self.root / link)).name
        except OSError:
            return None
        return version if self.path(version).is_dir() else None

    def path(self, version: str) -> Path:
        return self.root / "releases" / version

    def present(self) -> list[str]:
        """Every release, half-made ones too."""
        with contextlib.suppress(FileNotFoundError):
            return sorted(each.name for each in (self.root / "releases").iterdir() if each.is_dir())
        return []

    def record(self, version: str) -> dict[str, Any] | None:
        """What was noted when the release was whole; None: it is not."""
        try:
            record = json.loads((self.path(version) / RECORD).read_bytes())
            return record if isinstance(record["wheels"], dict) and isinstance(record["serial"], int) else None
        except (OSError, ValueError, KeyError, TypeError):
            return None

    def write_record(self, version: str, node: Node, parts: Sequence[str], wheels: dict[str, str]) -> None:
        serials = [each["serial"] for each in map(self.record, self.present()) if each is not None]
        before = self.record(version)
        record = {
            "version": version,
            "python": node.python,
            "parts": list(parts),
            "serial": before["serial"] if before is not None else max(serials, default=0) + 1,
            "wheels": wheels,
        }
        # All else must be on the disk before the word that it is.
        os.sync()
        file = self.path(version) / (RECORD + ".new")
        with file.open("w") as stream:
            json.dump(record, stream, indent=1, sort_keys=True)
            stream.flush()
            os.fsync(stream.fileno())
        file.replace(self.path(version) / RECORD)
        _sync_folder(self.path(version))

    def activate(self, version: str) -> None:
        """The link `previous` goes first: wherever this ends, it leads to what was active before, or is."""
        if self.active is not None:
            self._point("previous", self.active)
        self._point("current", version)

    def roll_back(self, version: str) -> None:
        """`previous` stays as it is: a second time changes nothing."""
        self._point("current", version)

    def _point(self, link: str, version: str) -> None:
        fresh = self.root / f".{link}.new"
        with contextlib.suppress(FileNotFoundError):
            fresh.unlink()
        fresh.symlink_to(f"releases/{version}")
        fresh.replace(self.root / link)
        _sync_folder(self.root)

    def remove(self, version: str) -> None:
        if self.previous == version:
            (self.root / "previous").unlink()
        self.clear(version)

    def clear(self, version: str) -> None:
        """The record goes first: half removed is half-made."""
        with contextlib.suppress(FileNotFoundError):
            (self.path(version) / RECORD).unlink()
            _sync_folder(self.path(version))
        shutil.rmtree(self.path(version))


class Settings:
    """Settings and units on this node: of `agent` and `controller`, where they are there. `folder`: of the settings."""

    def __init__(self, tree: Tree, folder: Path, units: Path) -> None:
        self.tree = tree
        self.folder = folder
        self.units = units

    def _files(self) -> Iterator[tuple[str, Path]]:
        for program in ("agent", "controller"):
            for file in (self.folder / f"{program}.toml", self.units / f"vagus-{program}.service"):
                if file.is_file():
                    yield program, file

    def keep(self, version: str) -> None:
        """Beside `version`, which ran with them."""
        for _, file in self._files():
            _replace(self.tree.path(version) / file.name, file.read_bytes(), file.stat())

    def bring_back(self, version: str, other: str, *, units: bool, check: bool) -> list[str]:
        """What `version` cannot start with is as it was; what is in its place, of `other`, is kept. In words. A file of
        settings that `version` takes stays: it may have what somebody changed since."""
        notes, reload = [], False
        for program, file in self._files():
            kept, is_settings = self.tree.path(version) / file.name, file.parent == self.folder
            if is_settings:
                why = self._refusal(version, program, file)
                if why and (not kept.is_file() or self._refusal(version, program, kept)):
                    notes.append(f"release {version} rejects {file}: {why}. Fix the file, then restart vagus-{program}")
                    continue
            else:
                why = "it was installed with that release" if units and kept.is_file() else ""
            if not why:
                continue
            before, now = kept.read_bytes(), file.read_bytes()
            if before == now:
                continue
            shipped = self.tree.path(other) / file.name
            if is_settings or not shipped.is_file() or shipped.read_bytes() != now:
                where = self._aside(file.name, other, now)
                notes.append(
                    f"restored {file} from release {version} ({why}); the file from {other} is saved as {where}"
                )
                if not check and not where.exists():
                    _replace(where, now, file.stat())
            if not check:
                _replace(file, before, file.stat())
                reload = reload or not is_settings
        if reload and Path("/run/systemd/system").is_dir():
            _run(["systemctl", "daemon-reload"], self.tree.root)
        return notes

    def _refusal(self, version: str, program: str, file: Path) -> str:
        """The first mistake that the program finds in its settings. "" also where it is not there to tell."""
        command = [str(self.tree.path(version) / f"bin/vagus-{program}"), "check-config", "--no-files", "--config"]
        try:
            done = _run([*command, str(file)], self.tree.path(version))
        except (OSError, subprocess.TimeoutExpired):
            return ""
        words = (done.stderr.strip().splitlines() or ["no error message"])[0]
        return words.replace(f"vagus-{program}: ", "").replace(f"{file}: ", "") if done.returncode == 2 else ""

    def _aside(self, name: str, version: str, content: bytes) -> Path:
        """A name that nothing else has."""
        at = self.folder / f"{name}.of-{version}"
        number = 1
        while at.exists() and at.read_bytes() != content:
            number += 1
            at = self.folder / f"{name}.of-{version}.{number}"
        return at


def trouble_of(venv: Path, version: str, parts: Sequence[str]) -> str:
    """Why a release does not start on this machine; "" when it does."""
    loads = ", ".join(imports for part, imports in PARTS.items() if part in parts)
    try:
        done = _run([str(venv / "bin/python"), "-I", "-W", "ignore", "-c", f"import {loads}"], venv)
        if done.returncode == 0:
            done = _run([str(venv / "bin/vagus-agent"), "--version"], venv)
    except OSError as error:
        return f"{error.filename}: {error.strerror}"
    except subprocess.TimeoutExpired:
        return "it did not start within 30 minutes"
    if done.returncode < 0:
        return f"killed by signal {-done.returncode}" + (
            ": built for another processor" if done.returncode == -4 else ""
        )
    if done.returncode != 0:
        return (done.stderr.strip().splitlines() or ["no error message"])[-1]
    said = done.stdout.strip()
    return "" if said == f"vagus-agent {version}" else f"it reports version {said!r}"


def make(tree: Tree, version: str, wheels: dict[Requirement, Path], parts: Sequence[str]) -> None:
    """The environment of `version`; what an earlier run has left of it is gone."""
    import venv

    folder = tree.path(version)
    if folder.exists():
        tree.clear(version)
    folder.parent.mkdir(parents=True, exist_ok=True)
    _check_room(folder.parent, wheels)
    try:
        venv.EnvBuilder(symlinks=True).create(folder)
        fill(tree, version, wheels, parts)
    except OSError as error:
        raise Refused(
            f"{error.filename or folder}: {error.strerror}; run this again to finish installing {version}"
        ) from None


def fill(tree: Tree, version: str, wheels: dict[Requirement, Path], parts: Sequence[str]) -> None:
    """Install `wheels` into the environment, and prove that it starts. What is there already stays as it is.

    Without dependencies: the lock is all of them, and a marker that asks for the machine is wrong where a 32-bit system
    runs on a 64-bit kernel.
    """
    folder = tree.path(version)
    tool = next(path for each, path in wheels.items() if TOOL in each.parts)
    lines = [each.line for each in wheels if TOOL not in each.parts]
    temporary = folder / "tmp"
    temporary.mkdir(exist_ok=True)
    try:
        (temporary / "lock.txt").write_text("\n".join(lines) + "\n")
        where = [f"--find-links={each}" for each in sorted({str(path.parent) for path in wheels.values()})]
        pip = [str(folder / "bin/python"), "-I", f"{tool}/pip", "--no-cache-dir", "--disable-pip-version-check"]
        install = [
            "install",
            "--no-input",
            "--no-index",
            *where,
            "--only-binary=:all:",
            "--require-hashes",
            "--no-deps",
        ]
        done = _run([*pip, *install, "--compile", "-r", str(temporary / "lock.txt")], folder, TMPDIR=str(temporary))
    except subprocess.TimeoutExpired:
        raise Refused(f"pip did not finish within 30 minutes; run this again to finish installing {version}") from None
    finally:
        shutil.rmtree(temporary, ignore_errors=True)
    if done.returncode != 0:
        words = "\n".join((done.stderr.strip() or done.stdout.strip()).splitlines()[-8:])
        raise Refused(f"pip could not install {version}; run this again to finish it:\n{words}")
    trouble = trouble_of(folder, version, parts)
    if trouble:
        raise Refused(f"release {version} does not start on this node: {trouble}")


# --- what is asked for -----------------------------------------------------------------------------------------------


class Installer:
    """Carries out one command line. `changed` tells whether anything was, or with `check` would be."""

    def __init__(self, tree: Tree, *, check: bool, settings: Settings | None = None) -> None:
        self.tree = tree
        self.check = check
        self.settings = settings
        self.changed = False
        # What became of settings.
        self.notes: list[str] = []
        # Releases that were seen to start, by this very run.
        self._proven: set[str] = set()
        # As the links are, or with `check` would be.
        self.active, self.previous = tree.active, tree.previous

    def install(self, release: Release, parts: Sequence[str]) -> None:
        version, tree, node = release.version, self.tree, this_node()
        release.check_node(node)
        record = tree.record(version)
        before = record or {"parts": [], "wheels": {}, "python": node.python}
        parts = [part for part in PARTS if part == "agent" or part in parts or part in before["parts"]]
        wheels = release.wheels(node.target, parts)
        wanted = {each.name: each.sha256 for each in wheels if TOOL not in each.parts}
        sound = record is not None and not trouble_of(tree.path(version), version, before["parts"])
        if sound:
            self._proven.add(version)
        other = [name for name in wanted if before["wheels"].get(name, wanted[name]) != wanted[name]]
        if sound and version == self.active and before["python"] != node.python:
            raise Refused(
                f"{version} is active and was installed for Python {before['python']}: run this with "
                f"python{before['python']}"
            )
        if sound and version == self.active and other:
            raise Refused(
                f"{version} is active and was installed from different files ({', '.join(other)}): give the changed "
                "release a new version"
            )
        whole = sound and before["python"] == node.python and not other
        if whole and wanted.items() <= before["wheels"].items():
            return
        self.changed = True
        if self.check:
            return
        if whole:
            fill(tree, version, wheels, parts)
        else:
            make(tree, version, wheels, parts)
        tree.write_record(version, node, parts, wanted)
        self._proven.add(version)

    def activate(self, version: str) -> None:
        self._must_be_whole(version)
        if version == self.active:
            return
        self.changed = True
        if self.settings is not None and self.active is not None:
            if not self.check:
                self.settings.keep(self.active)
            # A newer one's units come by rollout.yml, or by hand.
            self.notes = self.settings.bring_back(version, self.active, units=False, check=self.check)
        self.active, self.previous = version, self.active or self.previous
        if not self.check:
            self.tree.activate(version)

    def roll_back(self) -> str:
        if self.previous is None:
            raise Refused("cannot roll back: there is no previous release")
        self._must_be_whole(self.previous)
        if self.previous != self.active:
            self.changed = True
            # Before the switch: the newer release can start with them too.
            if self.settings is not None and self.active is not None:
                self.notes = self.settings.bring_back(self.previous, self.active, units=True, check=self.check)
            self.active = self.previous
            if not self.check:
                self.tree.roll_back(self.previous)
        return self.previous

    def remove(self, version: str) -> None:
        if version == self.active:
            raise Refused(f"{version} is active: switch to another release first")
        if version not in self.tree.present():
            return
        self.changed = True
        if version == self.previous:
            self.previous = None
        if not self.check:
            self.tree.remove(version)

    def keep(self, count: int) -> None:
        records = {version: self.tree.record(version) for version in self.tree.present()}
        serials = {version: record["serial"] for version, record in records.items() if record is not None}
        kept = versions_kept(serials, (self.active, self.previous), count)
        for version in records:
            if version not in kept:
                self.remove(version)

    def make_reachable(self, commands: Path | None) -> None:
        """Leaves this program in ROOT, and in `commands` links to the active release's; what is not ours stays."""
        if self.check:
            return
        own = self.tree.root / "install-release"
        if not own.exists() or own.read_bytes() != Path(__file__).read_bytes():
            fresh = own.with_name(".install-release.new")
            shutil.copyfile(__file__, fresh)
            fresh.chmod(0o755)
            fresh.replace(own)
        record = self.tree.record(self.active) if self.active is not None else None
        for name, part in PROGRAMS.items():
            if commands is None or record is None or part not in record["parts"]:
                continue
            # Without them the programs are where they are.
            with contextlib.suppress(OSError):
                (commands / name).symlink_to(self.tree.root / "current/bin" / name)

    def _must_be_whole(self, version: str) -> None:
        if version in self._proven or (self.check and self.changed):
            return
        record = self.tree.record(version)
        if record is None:
            there = version in self.tree.present()
            raise Refused(f"release {version} is {'incomplete: install it again' if there else 'not installed'}")
        trouble = trouble_of(self.tree.path(version), version, record["parts"])
        if trouble:
            raise Refused(f"release {version} does not start on this node: {trouble}; install it again")

    def releases(self) -> list[dict[str, Any]]:
        found = []
        for version in self.tree.present():
            record = self.tree.record(version)
            parts = record["parts"] if record is not None else []
            found.append({"version": version, "whole": record is not None, "parts": parts})
        return found


def main(arguments: Sequence[str] | None = None) -> int:
    options = _options(arguments)
    os.umask(0o022)
    try:
        answer = carry_out(options)
    except Refused as refused:
        sys.stderr.write(f"install-release: {refused}\n")
        return 1
    except OSError as error:
        sys.stderr.write(f"install-release: {error.filename or options.root}: {error.strerror}\n")
        return 1
    sys.stdout.write(json.dumps(answer) + "\n")
    return 0


def carry_out(options: argparse.Namespace) -> dict[str, Any]:
    if sys.version_info < OLDEST:
        this_node()
    root = Path(os.path.abspath(options.root))
    release = Release(Path(os.path.abspath(options.release)), options.digest) if options.release else None
    if release is not None and options.activate not in (None, True, release.version):
        raise Refused(f"{release.folder} is release {release.version}, not {options.activate}")
    with _alone(root, read_only=options.check or options.list):
        tree = Tree(root)
        settings = Settings(tree, Path(SETTINGS), Path(UNITS)) if root == Path(DEFAULT_ROOT) else None
        installer = Installer(tree, check=options.check, settings=settings)
        version = options.remove
        if release is not None:
            version = release.version
            installer.install(release, options.parts)
        if options.rollback:
            version = installer.roll_back()
        elif options.activate:
            version = release.version if release is not None else options.activate
            installer.activate(version)
        if options.remove:
            installer.remove(options.remove)
        if options.keep:
            installer.keep(options.keep)
        if release is not None or options.activate or options.rollback:
            installer.make_reachable(Path(COMMANDS) if str(root) == DEFAULT_ROOT else None)
        answer = {
            "changed": installer.changed,
            "version": version,
            "active": installer.active,
            "previous": installer.previous,
        }
        if installer.notes:
            answer["notes"] = installer.notes
        if options.list:
            answer["releases"] = installer.releases()
        return answer


@contextlib.contextmanager
def _alone(root: Path, *, read_only: bool) -> Iterator[None]:
    """Nobody else changes ROOT meanwhile. The lock is on the folder itself and ends with this process."""
    if read_only and not root.is_dir():
        yield
        return
    if not read_only:
        root.mkdir(parents=True, exist_ok=True)
        if not os.access(root, os.W_OK):
            raise Refused(f"{root} is not writable: run this as root")
    folder = os.open(root, os.O_RDONLY)
    try:
        try:
            fcntl.flock(folder, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Refused(f"another install-release is running in {root}") from None
        yield
    finally:
        os.close(folder)


def _check_room(folder: Path, wheels: dict[Requirement, Path]) -> None:
    unpacked = 0
    for path in wheels.values():
        with zipfile.ZipFile(path) as wheel:
            unpacked += sum(each.file_size for each in wheel.infolist())
    needed, free = int(unpacked * _ROOM_FACTOR), shutil.disk_usage(folder).free
    if free < needed:
        raise Refused(
            f"{folder} has {free >> 20} MB free, but this release needs {needed >> 20} MB: remove old releases with "
            "--keep or --remove"
        )


def _run(command: Sequence[str], folder: Path, **more: str) -> subprocess.CompletedProcess[str]:
    """Without the caller's Python and pip settings: what they say is not for this environment."""
    environment = {
        "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
        "LC_ALL": "C.UTF-8",
        "HOME": str(folder),
        "PIP_CONFIG_FILE": os.devnull,
        **more,
    }
    return subprocess.run(
        list(command), env=environment, cwd="/", capture_output=True, text=True, timeout=_SLOW_S, check=False
    )


def _replace(file: Path, content: bytes, like: os.stat_result) -> None:
    """All or nothing; also where `file` is a link to another. Owner and mode are those of `like`."""
    file = Path(os.path.realpath(file))
    fresh = file.with_name(f".{file.name}.new")
    with contextlib.suppress(FileNotFoundError):
        fresh.unlink()
    with os.fdopen(os.open(fresh, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as stream:
        os.fchown(stream.fileno(), like.st_uid, like.st_gid)
        os.fchmod(stream.fileno(), like.st_mode & 0o777)
        stream.write(content)
        stream.flush()
        os.fsync(stream.fileno())
    fresh.replace(file)
    _sync_folder(file.parent)


def _sync_folder(folder: Path) -> None:
    handle = os.open(folder, os.O_RDONLY)
    try:
        os.fsync(handle)
    finally:
        os.close(handle)


def _text(content: bytes, name: str) -> str:
    try:
        return content.decode("ascii")
    except UnicodeDecodeError:
        raise Refused(f"{name} is corrupt: copy the release again") from None


def _check_version(version: str) -> str:
    if not _VERSION.fullmatch(version):
        raise Refused(f"{version!r} is not a valid version")
    return version


def _dotted(version: Sequence[int]) -> str:
    return ".".join(map(str, version))


def _version(text: str) -> str:
    if not _VERSION.fullmatch(text):
        raise argparse.ArgumentTypeError(f"{text!r} is not a valid version (example: 0.1.0)")
    return text


def _count(text: str) -> int:
    if not text.isdigit() or int(text) < 1:
        raise argparse.ArgumentTypeError("expected a number of releases, 1 or more")
    return int(text)


def _parts(text: str) -> list[str]:
    parts = text.split(",")
    if not set(parts) <= set(PARTS):
        raise argparse.ArgumentTypeError(f"{text!r}: expected a comma-separated list of {', '.join(PARTS)}")
    return parts


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="install-release",
        description="Installs vagus releases side by side, offline, and switches between them. Prints one line of "
        "JSON: changed, version, active, previous.",
    )
    what = parser.add_mutually_exclusive_group()
    what.add_argument("--release", metavar="DIR", help="install the release in DIR, or finish an interrupted install")
    what.add_argument("--rollback", action="store_true", help="switch to the previous release")
    what.add_argument("--list", action="store_true", help="list the installed releases")
    what.add_argument("--remove", metavar="VERSION", type=_version, help="remove a release that is not active")
    parser.add_argument(
        "--activate",
        nargs="?",
        const=True,
        metavar="VERSION",
        type=_version,
        help="switch to VERSION, or to the release given with --release",
    )
    parser.add_argument(
        "--keep", metavar="N", type=_count, help="keep only N releases: the active, the previous and the newest ones"
    )
    parser.add_argument(
        "--parts", metavar="PART,…", type=_parts, default=list(PARTS), help=f"any of {', '.join(PARTS)} (default: all)"
    )
    parser.add_argument("--digest", metavar="SHA256", default="", help="expected SHA-256 of SHA256SUMS")
    parser.add_argument("--root", metavar="DIR", default=DEFAULT_ROOT, help=DEFAULT_ROOT)
    parser.add_argument(
        "--check", action="store_true", help="verify and show what would change, without changing anything"
    )
    return parser


def _options(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = _parser()
    options = parser.parse_args(arguments)
    if options.activate is True and not options.release:
        parser.error("--activate needs a VERSION, or --release DIR")
    if options.activate and (options.rollback or options.remove):
        parser.error("--activate can only be used alone or with --release")
    if not (options.release or options.rollback or options.list or options.remove or options.activate or options.keep):
        parser.error("one of --release, --activate, --rollback, --list, --remove, --keep is required")
    return options


if __name__ == "__main__":
    sys.exit(main())
