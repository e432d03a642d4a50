#!/usr/bin/env python3
"""Installs vagus releases side by side on this node, and switches between them.

    ROOT/releases/VERSION   One virtual environment per release. Its RECORD file is written last. A release
                            without it is incomplete: it is never activated, and gets rebuilt. Its folder INDEX
                            has the release's checksums and locks, so that a node can add the part etcd later.
    ROOT/current            Link to the active release. It is replaced atomically, so it is always valid.
    ROOT/previous           Link to the previously active release, which --rollback returns to.
    ROOT/install-release    A copy of this program, for later use.
    ROOT/parts              The active release's parts, saved while it is being rebuilt and has no RECORD.
    ROOT/offered            On a controller, the release that nodes download. The last one is in offered.previous.
    ROOT/cache              The build cache of scripts/set-up-controller.
    /usr/local/bin          Links to the programs, if ROOT is the default.

Each environment uses the system's python3, unless that is too old. It also has a site-packages directory for the next
system's Python, holding the packages that differ and a .pth file for the rest. It therefore keeps working after an OS
upgrade.

Identical files are stored once, as hard links, so a further release takes only the space of what it changes. Never
write into an installed file: replace it.

Settings and units are not part of a release. When another release is activated, the current ones are saved in the old
release's directory, and they are restored as needed when that release is activated again.

This program uses only the standard library and no network. It verifies all required files before it changes anything.
It must parse on Python 3.7 and newer, so that it can report an interpreter that is too old.

It is deliberately one file, which a release ships unchanged as `install-release`. It runs before any vagus package is
installed, copies itself to ROOT, and is imported on its own by the join script. The sections are:

    1. This node's platform             Detects the architecture, Python and glibc.
    2. Release directories              Reads a release and verifies its files.
    3. Installed releases               Manages ROOT, its records and its links.
    4. Virtual environments             Installs wheels and checks that the programs start.
    5. Settings and services            Saves and restores settings, updates units and restarts services.
    6. The release offered to nodes     Keeps a controller's copy of the release up to date.
    7. Actions                          Combines the above to install, activate, roll back and remove.
    8. Command line                     Parses the options and prints the result.
    9. Processes and files              Runs commands, writes files atomically and links identical ones.

Other releases depend on the options and the JSON output. Their join scripts (vagus_install/line.py) also use
`this_node`, `Release` (`version`, `check_node`, `missing`), `Tree.parts`, `DEFAULT_ROOT` and `Refused`, so do not
rename these.
"""

from __future__ import annotations

import argparse
import contextlib
import fcntl
import filecmp
import hashlib
import json
import os
import platform
import re
import shutil
import subprocess
import sys
import zipfile
from collections.abc import Callable, Iterable, Iterator, Sequence
from importlib.util import cache_from_source
from pathlib import Path
from typing import Any, NamedTuple

MIN_PYTHON = (3, 11)
# The oldest release from which an upgrade works. This repeats `vagus_protocol.upgrades`, which this file cannot import.
OLDEST_RELEASE, OLDEST_COMMIT = "0.10", "86002372"
DEFAULT_ROOT = "/opt/vagus"
# The directory for links to the programs. It is on the PATH of every shell and of sudo.
BIN_DIR = "/usr/local/bin"
RECORD, INDEX = "vagus-release.json", "index"
# For each installable part (agent, controller, …), the modules that are imported to check that the part works.
PARTS = {
    "agent": "vagus_agent.daemon, pyroute2",
    "etcd": "vagus_agent.collectors.etcd, etcd3",
    "controller": "vagus_controller.daemon, vagus_controller.ctl",
    "oidc": "authlib",
}
# The modules that only an agent with failover imports. Release 0.10 has no such modules.
FAILOVER_MODULES = "vagus_agent.loop.shell.failover, vagus_agent.failover.routing.restorer"
# The Python of the next Debian release, where that is known. Preparing for any other costs about 30 MB per version.
NEXT_PYTHON = {"3.11": "3.13"}
SETTINGS, UNITS, SYSTEMD = "/etc/vagus", "/etc/systemd/system", "/run/systemd/system"
PROGRAMS = {"vagus-agent": "agent", "vagus-controller": "controller", "vagusctl": "controller"}
# The lock files also list pip. pip is only used to install the other packages, and is not installed itself.
TOOL = "pip"
_VERSION = re.compile(r"[0-9][0-9A-Za-z.+!]*")
_LOCK_LINE = re.compile(
    r"([A-Za-z0-9._-]+)==(\S+) --hash=sha256:([0-9a-f]{64})  # ([a-z]+(?: [a-z]+)*): (\S+)( \((?:pure|compile)\))?"
)
_SUMS_LINE = re.compile(r"([0-9a-f]{64})  (\S.*)")
# Disk space needed, as a multiple of the unpacked wheels' size. It allows for bytecode and pip's temporary copies.
_DISK_SPACE_FACTOR = 2.5
_COMMAND_TIMEOUT_S = 1800
_EXAMPLES = "lib/python*/site-packages/vagus_*/examples"
# What a machine without the controller keeps of its code: a broker's units, and programs that say how to add the rest.
_CONTROLLER_STUB = re.compile(r"vagus_controller/(examples/.*|__init__\.py|__main__\.py|ctl/__init__\.py)")
# The number of releases that --upgrade keeps.
_DEFAULT_KEEP = 3
# Prints each node's name and release. The controller's own Python runs this, in `OLDEST_RELEASE`.
_LIST_NODES = """
import pathlib, sys
from vagus_controller.maintenance.live import fetch_fleet
from vagus_controller.settings.loader import load
for node in fetch_fleet(load(pathlib.Path(sys.argv[1]))).nodes:
    print(node.name, node.version)
"""


class Refused(Exception):
    """An operation was refused or has failed. The message is shown to the user."""


# --- 1. This node's platform -----------------------------------------------------------------------------------------


class NodePlatform(NamedTuple):
    platform: str
    python: str
    # The glibc version, or () if the system uses another C library.
    glibc: tuple[int, ...]

    @property
    def target(self) -> str:
        return f"{self.platform}-cp{self.python.replace('.', '')}"


def this_node() -> NodePlatform:
    if sys.version_info < MIN_PYTHON:
        raise Refused(
            f"{sys.executable} is Python {platform.python_version()}; vagus needs {_dotted(MIN_PYTHON)} or newer, "
            "as in Debian 12 and Raspberry Pi OS 12"
        )
    if sys.implementation.name != "cpython":
        raise Refused(f"{sys.executable} is {sys.implementation.name}; vagus needs CPython")
    try:
        import venv  # noqa: F401
    except ImportError:
        raise Refused(f"{sys.executable} has no venv module: sudo apt-get install python3-venv") from None
    name, version = platform.libc_ver()
    glibc = tuple(int(part) for part in version.split(".") if part.isdigit()) if name == "glibc" else ()
    bits = 64 if sys.maxsize > 2**32 else 32
    return NodePlatform(platform_of(os.uname().machine, bits), _dotted(sys.version_info[:2]), glibc)


def platform_of(machine: str, bits: int) -> str:
    """Return the wheel platform for this machine.

    Many Pis run a 32-bit system on a 64-bit kernel, which reports the machine as aarch64.
    """
    if bits == 64 and machine in ("x86_64", "aarch64"):
        return machine
    if bits == 32 and machine in ("armv6l", "armv7l", "armv8l", "aarch64"):
        return "armv7l"
    raise Refused(f"{machine} ({bits}-bit) is not supported: vagus runs on x86_64, aarch64, armv7l and armv6l")


def is_armv6() -> bool:
    """Return whether this is a Pi 1 or Zero. Such a board can run only the agent."""
    return os.uname().machine == "armv6l"


def _dotted(version: Sequence[int]) -> str:
    return ".".join(map(str, version))


def _minor(python: str) -> int:
    return int(python.split(".")[1])


# --- 2. Release directories ------------------------------------------------------------------------------------------


class Requirement(NamedTuple):
    """One line of a lock file.

    `build` says how a package without a published wheel is built: "pure" (Python only) or "compile". It is set only in
    the repository's lock files, not in those of a finished release.
    """

    name: str
    version: str
    sha256: str
    parts: tuple[str, ...]
    file: str
    build: str = ""

    @property
    def line(self) -> str:
        return f"{self.name}=={self.version} --hash=sha256:{self.sha256}"


class Release:
    """A release directory. Every file read from it is verified against SHA256SUMS."""

    def __init__(self, folder: Path, digest: str = "") -> None:
        self.folder = folder
        try:
            content = (folder / "SHA256SUMS").read_bytes()
        except OSError as error:
            raise Refused(f"{folder} is not a vagus release: SHA256SUMS: {error.strerror}") from None
        if digest and hashlib.sha256(content).hexdigest() != digest.lower():
            raise Refused(f"{folder}: SHA256SUMS does not match --digest")
        self.sums = read_sums(_decode_ascii(content, "SHA256SUMS"))
        try:
            manifest = json.loads(self._read("release.json"))
            self.version, self.targets = str(manifest["version"]), dict(manifest["targets"])
        except (ValueError, KeyError, TypeError, RecursionError):
            raise Refused(f"{folder}/release.json is corrupt: copy the release again") from None
        _check_version(self.version)

    def wheels(self, target: str, parts: Sequence[str]) -> dict[Requirement, Path]:
        """Return the wheel for each requirement of `parts` on `target`, and for pip itself. Call `verify` next."""
        name = f"locks/{target}.txt"
        paths_by_hash = {sha256: path for path, sha256 in self.sums.items() if path.endswith(".whl")}
        files = {}
        for requirement in read_lock(_decode_ascii(self._read(name), name), name):
            if TOOL in requirement.parts or set(parts) & set(requirement.parts):
                path = paths_by_hash.get(requirement.sha256)
                if path is None:
                    raise Refused(
                        f"{name} requires {requirement.name} {requirement.version}, which SHA256SUMS does not list"
                    )
                files[requirement] = self.folder / path
        return files

    def verify(self, wheels: Iterable[Path]) -> None:
        for path in wheels:
            self._verify(str(path.relative_to(self.folder)))

    def newer_pythons(self, node: NodePlatform) -> dict[str, str]:
        """Map each Python version that an OS upgrade may bring to `node`, and that this release has, to its target."""
        newer, following = self._all_newer_pythons(node), NEXT_PYTHON.get(node.python, "")
        return {following: newer[following]} if following in newer else newer

    def _all_newer_pythons(self, node: NodePlatform) -> dict[str, str]:
        candidates = (node._replace(python=f"3.{minor}") for minor in range(_minor(node.python) + 1, 100))
        return {candidate.python: candidate.target for candidate in candidates if candidate.target in self.targets}

    def _locks(self, node: NodePlatform) -> list[str]:
        """Return the lock files that `node` needs now, or to add a part after an OS upgrade."""
        return [f"locks/{target}.txt" for target in (node.target, *self._all_newer_pythons(node).values())]

    def has(self, name: str) -> bool:
        return (self.folder / name).is_file()

    def missing(self, node: NodePlatform, parts: Sequence[str]) -> list[str]:
        """Return the files that `node` needs and that are not in the directory yet.

        The wheels are known only once the lock files are present, so call this again until it returns nothing.
        """
        locks = [f"locks/{target}.txt" for target in (node.target, *self.newer_pythons(node).values())]
        lines = [
            requirement
            for name in locks
            if self.has(name)
            for requirement in read_lock(_decode_ascii(self._read(name), name), name)
        ]
        wheels = {requirement.sha256 for requirement in lines if {TOOL, *parts} & set(requirement.parts)}
        needed = {*self._locks(node), *(name for name, sha256 in self.sums.items() if sha256 in wheels)}
        return [name for name in self.sums if name in needed and not self.has(name)]

    def copy_index(self, folder: Path, node: NodePlatform) -> None:
        self.copy(folder, ["release.json", *filter(self.has, self._locks(node))])

    def copy(self, folder: Path, names: Iterable[str] = ()) -> None:
        for name in names or self.sums:
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / name).write_bytes(self._read(name))
            (folder / name).chmod(0o755 if name == "install-release" else 0o644)
        shutil.copyfile(self.folder / "SHA256SUMS", folder / "SHA256SUMS")

    def check_node(self, node: NodePlatform) -> None:
        if node.target not in self.targets:
            platforms = sorted({node.platform, *(target.partition("-")[0] for target in self.targets)})
            options = [f"--platform {name}" for name in platforms]
            remedy = f"Build it with `scripts/build-release {' '.join(options)}`"
            if any(target.startswith(f"{node.platform}-") for target in self.targets):
                remedy += ", or run the installer with one of those Python versions"
            raise Refused(
                f"this node is {node.platform} with Python {node.python}; release {self.version} has wheels for "
                f"{', '.join(sorted(self.targets))}. {remedy}"
            )
        needed = tuple(self.targets[node.target].get("glibc", ()))
        if node.glibc < needed:
            actual = f"has {_dotted(node.glibc)}" if node.glibc else "has another C library, such as musl"
            raise Refused(f"the wheels need glibc {_dotted(needed)} or newer; this system {actual}")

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


def read_sums(text: str) -> dict[str, str]:
    """Parse SHA256SUMS into a mapping from file name to hash."""
    sums = {}
    for number, line in enumerate(text.splitlines(), 1):
        match = _SUMS_LINE.fullmatch(line)
        if match is None or match[2].startswith("/") or ".." in match[2].split("/"):
            raise Refused(f"SHA256SUMS line {number} is corrupt: copy the release again")
        sums[match[2]] = match[1]
    return sums


def read_lock(text: str, name: str) -> list[Requirement]:
    requirements = []
    for number, line in enumerate(text.splitlines(), 1):
        if line and not line.startswith("#"):
            match = _LOCK_LINE.fullmatch(line)
            if match is None:
                raise Refused(f"{name} line {number} is corrupt: copy the release again")
            build = (match[6] or "").strip(" ()")
            requirements.append(Requirement(match[1], match[2], match[3], tuple(match[4].split()), match[5], build))
    return requirements


def _try_load_release(folder: Path) -> Release | None:
    try:
        return Release(folder)
    except Refused:
        return None


def _decode_ascii(content: bytes, name: str) -> str:
    try:
        return content.decode("ascii")
    except UnicodeDecodeError:
        raise Refused(f"{name} is corrupt: copy the release again") from None


def _check_version(version: str) -> str:
    if not _VERSION.fullmatch(version):
        raise Refused(f"{version!r} is not a valid version")
    return version


# --- 3. Installed releases -------------------------------------------------------------------------------------------


class Tree:
    """The ROOT directory, which holds the installed releases and the `current` and `previous` links."""

    def __init__(self, root: Path) -> None:
        self.root = root
        for link in ("current", "previous"):
            if os.path.lexists(root / link) and not (root / link).is_symlink():
                raise Refused(f"{root / link} is not a symlink, so vagus did not create it: move it away first")

    @property
    def active(self) -> str | None:
        return self._link_target("current")

    @property
    def previous(self) -> str | None:
        return self._link_target("previous")

    def _link_target(self, link: str) -> str | None:
        try:
            version = Path(os.readlink(self.root / link)).name
        except OSError:
            return None
        return version if self.path(version).is_dir() else None

    def path(self, version: str) -> Path:
        return self.root / "releases" / version

    def present(self) -> list[str]:
        """Return the versions of all installed releases, including incomplete ones."""
        with contextlib.suppress(FileNotFoundError):
            return sorted(entry.name for entry in (self.root / "releases").iterdir() if entry.is_dir())
        return []

    def record(self, version: str) -> dict[str, Any] | None:
        """Return the record that was written when the release was completed, or None if it is incomplete."""
        try:
            record = json.loads((self.path(version) / RECORD).read_bytes())
            return record if isinstance(record["wheels"], dict) and isinstance(record["serial"], int) else None
        except (OSError, ValueError, KeyError, TypeError, RecursionError):
            return None

    def parts(self, version: str, requested: Sequence[str], unused: Sequence[str] = ()) -> list[str]:
        """Return which parts (agent, controller, …) to install: those requested, plus those already installed.

        A part counts as installed if `version` or the active release has it. `version` does not inherit `unused` parts.
        """
        if is_armv6():
            # The card may have been set up in a newer Pi.
            return ["agent"]
        wanted = {"agent", *requested}
        for record, dropped in ((self.record(version), ()), (self.record(self.active or ""), unused)):
            wanted.update(set(record["parts"]).difference(dropped) if record is not None else ())
        if self.record(self.active or "") is None:
            with contextlib.suppress(FileNotFoundError):
                wanted.update((self.root / "parts").read_text(errors="replace").split())
        return [part for part in PARTS if part in wanted]

    def share_packages(self, version: str, settled: set[Path]) -> None:
        """Link the package files of `version` to identical ones, in this release or another.

        The files in `settled` and those of other releases stay as they are. They may be in use.
        """
        others = _files_in(self.path(other) / "lib" for other in self.present() if other != version)
        own = _files_in([self.path(version) / "lib"])
        link_identical([file for file in own if file not in settled], [*others, *settled])

    def share_wheels(self) -> None:
        """Link the identical wheels of the offered releases and the build cache."""
        files = _files_in(self.root / name for name in ("offered", "offered.previous", "cache/files"))
        link_identical([file for file in files if file.suffix == ".whl"], [])

    def shipped(self, version: str) -> dict[str, bytes]:
        """Return the units and other example files that came with `version`, by name."""
        files = self.path(version).glob(f"{_EXAMPLES}/*")
        return {file.name: file.read_bytes() for file in files if file.is_file()}

    def write_record(
        self,
        version: str,
        node: NodePlatform,
        parts: Sequence[str],
        wheels: dict[str, str],
        newer: dict[str, Any] | None = None,
    ) -> None:
        """Write the RECORD file, which marks a release as completely installed.

        `newer` has the hashes of the extra wheels that keep the release working after an upgrade to a newer Python.
        """
        serials = [other["serial"] for other in map(self.record, self.present()) if other is not None]
        before = self.record(version)
        record = {
            "version": version,
            "python": node.python,
            "parts": list(parts),
            "serial": before["serial"] if before is not None else max(serials, default=0) + 1,
            "wheels": wheels,
            "newer": newer or {},
        }
        # Flush the release to disk before writing the record that declares it complete.
        os.sync()
        file = self.path(version) / (RECORD + ".new")
        with file.open("w") as stream:
            json.dump(record, stream, indent=1, sort_keys=True)
            stream.flush()
            os.fsync(stream.fileno())
        file.replace(self.path(version) / RECORD)
        _sync_folder(self.path(version))

    def activate(self, version: str) -> None:
        """Make `version` the active release.

        The `previous` link is updated before `current`. After an interruption, `previous` therefore still points to the
        release that was active before.
        """
        if self.active is not None:
            self._set_link("previous", self.active)
        self._set_link("current", version)

    def roll_back(self, version: str) -> None:
        """Activate `version` without changing `previous`, so that a second rollback changes nothing."""
        self._set_link("current", version)

    def _set_link(self, link: str, version: str) -> None:
        staging = self.root / f".{link}.new"
        with contextlib.suppress(FileNotFoundError):
            staging.unlink()
        staging.symlink_to(f"releases/{version}")
        staging.replace(self.root / link)
        _sync_folder(self.root)

    def remove(self, version: str) -> None:
        if self.previous == version:
            (self.root / "previous").unlink()
        self.clear(version)

    def clear(self, version: str) -> None:
        """Delete a release. The record is deleted first, so that a partly deleted release counts as incomplete."""
        with contextlib.suppress(FileNotFoundError):
            (self.path(version) / RECORD).unlink()
            _sync_folder(self.path(version))
        shutil.rmtree(self.path(version))


def versions_to_keep(serials: dict[str, int], needed: Sequence[str | None], keep: int) -> list[str]:
    """Return the installed versions that must not be deleted.

    All versions in `needed` are kept. The most recently installed versions are then added, up to a total of `keep`.
    `serials` maps each complete release to its installation sequence number.
    """
    versions = list(dict.fromkeys(version for version in needed if version is not None))
    for version in sorted(serials, key=lambda name: -serials[name]):
        if version not in versions and len(versions) < keep:
            versions.append(version)
    return versions


@contextlib.contextmanager
def _locked(root: Path, *, read_only: bool) -> Iterator[None]:
    """Lock ROOT against other installers. The lock is on the directory itself and ends with this process."""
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


# --- 4. Virtual environments -----------------------------------------------------------------------------------------


def create_venv(tree: Tree, version: str, wheels: dict[Requirement, Path], parts: Sequence[str]) -> None:
    """Create the virtual environment for `version`, deleting anything that an earlier run left there."""
    import venv

    folder = tree.path(version)
    if version == tree.active:
        (tree.root / "parts").touch()
        _replace(tree.root / "parts", " ".join(parts).encode(), (tree.root / "parts").stat())
    if folder.exists():
        tree.clear(version)
    folder.parent.mkdir(parents=True, exist_ok=True)
    _check_disk_space(folder.parent, wheels.values(), _DISK_SPACE_FACTOR)
    try:
        venv.EnvBuilder(symlinks=True).create(folder)
        install_wheels(tree, version, wheels, parts)
    except OSError as error:
        raise Refused(
            f"{error.filename or folder}: {error.strerror}; run this again to finish installing {version}"
        ) from None


def install_wheels(tree: Tree, version: str, wheels: dict[Requirement, Path], parts: Sequence[str]) -> None:
    """Install `wheels` into the environment and check that the release starts. Installed packages are kept.

    pip runs with --no-deps, because the lock lists all dependencies and platform markers are wrong on a 32-bit system
    with a 64-bit kernel.
    """
    folder = tree.path(version)
    tool = next(path for item, path in wheels.items() if TOOL in item.parts)
    lines = [item.line for item in wheels if TOOL not in item.parts]
    temporary = folder / "tmp"
    temporary.mkdir(exist_ok=True)
    try:
        (temporary / "lock.txt").write_text("\n".join(lines) + "\n")
        find_links = [f"--find-links={item}" for item in sorted({str(path.parent) for path in wheels.values()})]
        pip = [str(folder / "bin/python"), "-I", f"{tool}/pip", "--no-cache-dir", "--disable-pip-version-check"]
        install = [
            "install",
            "--no-input",
            "--no-index",
            *find_links,
            "--only-binary=:all:",
            "--require-hashes",
            "--no-deps",
        ]
        install += ["--no-compile", "-r", str(temporary / "lock.txt")]
        result = _run([*pip, *install], folder, TMPDIR=str(temporary))
        if result.returncode == 0:
            for path in (path for item, path in wheels.items() if item.name == "vagus"):
                _fit_own_code(folder, path, parts)
            _compile_missing(folder, temporary / "sources.txt", parts)
    except subprocess.TimeoutExpired:
        raise Refused(f"pip did not finish within 30 minutes; run this again to finish installing {version}") from None
    finally:
        shutil.rmtree(temporary, ignore_errors=True)
    if result.returncode != 0:
        output = "\n".join((result.stderr.strip() or result.stdout.strip()).splitlines()[-8:])
        raise Refused(f"pip could not install {version}; run this again to finish it:\n{output}")
    problem = startup_error(folder, version, parts)
    if problem:
        raise Refused(f"release {version} does not start on this node: {problem}")


def _has_controller(parts: Sequence[str]) -> bool:
    return "controller" in parts or "oidc" in parts


def _fit_own_code(venv: Path, wheel_path: Path, parts: Sequence[str]) -> None:
    """Delete the controller's code if `parts` do not use it, and otherwise restore it from vagus' wheel."""
    packages = next(venv.glob("lib/python*/site-packages/vagus_controller")).parent
    with zipfile.ZipFile(wheel_path) as wheel:
        for name in wheel.namelist():
            if not name.startswith("vagus_controller/") or _CONTROLLER_STUB.fullmatch(name):
                continue
            (packages / name).unlink(missing_ok=True)
            if _has_controller(parts):
                wheel.extract(name, packages)
            else:
                with contextlib.suppress(OSError):
                    os.removedirs((packages / name).parent)


def _compile_missing(venv: Path, listing: Path, parts: Sequence[str]) -> None:
    """Write bytecode for the modules of `parts` that have none for this Python. `listing` is a temporary file.

    The bytecode contains neither a timestamp nor the release's path, so that releases can share it.
    """
    files = _files_in(_site_packages(venv, _dotted(sys.version_info[:2])))
    unused = {"vagus_demo"} if _has_controller(parts) else {"vagus_demo", "vagus_controller"}
    files = [file for file in files if unused.isdisjoint(file.relative_to(venv).parts)]
    sources = [file for file in files if file.suffix == ".py" and not os.path.exists(cache_from_source(file))]
    if not sources:
        # Given an empty list, compileall would compile everything on sys.path.
        return
    listing.write_text("".join(f"{source}\n" for source in sources), encoding="utf-8")
    options = ["-qq", "--invalidation-mode=checked-hash", "-s", str(venv), "-i", str(listing)]
    _run([str(venv / "bin/python"), "-I", "-W", "ignore", "-m", "compileall", *options], venv)


def prepare_newer_python(venv: Path, python: str, newer: str, wheels: Sequence[Path]) -> None:
    """Create the site-packages directory that keeps a release working after an OS upgrade to the Python `newer`.

    `wheels` are the packages that need a different build for `newer`, and they are unpacked into the directory. A .pth
    file points to all other packages, which are already installed for the version `python`.
    """
    folder, staging = venv / f"lib/python{newer}", venv / f"lib/.python{newer}.new"
    shutil.rmtree(staging, ignore_errors=True)
    _check_disk_space(venv, wheels, 1.0)
    (staging / "site-packages").mkdir(parents=True)
    for path in wheels:
        with zipfile.ZipFile(path) as wheel:
            wheel.extractall(staging / "site-packages")
    (staging / "site-packages/vagus.pth").write_text(
        "".join(f"{directory}\n" for directory in _site_packages(venv, python))
    )
    shutil.rmtree(folder, ignore_errors=True)
    staging.replace(folder)


def startup_error(venv: Path, version: str, parts: Sequence[str]) -> str:
    """Return why a release fails to start on this machine, or "" if it starts."""
    modules = ", ".join(imports for part, imports in PARTS.items() if part in parts)
    if "agent" in parts and any(venv.glob("lib/python*/site-packages/vagus_agent/loop")):
        modules += f", {FAILOVER_MODULES}"
    try:
        result = _run([str(venv / "bin/python"), "-I", "-W", "ignore", "-c", f"import {modules}"], venv)
        if result.returncode == 0:
            result = _run([str(venv / "bin/vagus-agent"), "--version"], venv)
    except OSError as error:
        return f"{error.filename}: {error.strerror}"
    except subprocess.TimeoutExpired:
        return "it did not start within 30 minutes"
    if result.returncode < 0:
        return f"killed by signal {-result.returncode}" + (
            ": built for another processor" if result.returncode == -4 else ""
        )
    if result.returncode != 0:
        return (result.stderr.strip().splitlines() or ["no error message"])[-1]
    output = result.stdout.strip()
    return "" if output == f"vagus-agent {version}" else f"it reports version {output!r}"


def saved_firewall_problems(venv: Path) -> list[str]:
    """Return the release's warnings about the host's saved firewall."""
    return _diagnostic_lines(venv, "saved_firewall")


def remaining_steps(venv: Path) -> list[str]:
    """Return what the owner has left to do after an upgrade."""
    return _diagnostic_lines(venv, "upgrade_steps")


def _diagnostic_lines(venv: Path, module: str) -> list[str]:
    command = [str(venv / "bin/python"), "-I", "-m", f"vagus_agent.diagnostics.{module}"]
    try:
        return _run(command, venv).stdout.splitlines()
    except (OSError, subprocess.TimeoutExpired):
        # The release is already active, so this check must not keep its services from being restarted.
        return []


def _site_packages(venv: Path, python: str) -> list[Path]:
    """Return the site-packages directories that `python` can use, starting with its own."""
    candidates = (venv / f"lib/python3.{minor}/site-packages" for minor in range(_minor(python), 0, -1))
    return [directory for directory in candidates if directory.is_dir()]


def _check_disk_space(folder: Path, wheels: Iterable[Path], factor: float) -> None:
    unpacked = 0
    for path in wheels:
        with zipfile.ZipFile(path) as wheel:
            unpacked += sum(info.file_size for info in wheel.infolist())
    needed, free = int(unpacked * factor), shutil.disk_usage(folder).free
    if free < needed:
        raise Refused(
            f"{folder} has {free >> 20} MB free, but this release needs {needed >> 20} MB: remove old releases with "
            "--keep or --remove"
        )


# --- 5. Settings and services ----------------------------------------------------------------------------------------


class SavedSettings:
    """Saves and restores the settings files and systemd units of this node's agent and controller.

    `folder` is the directory that holds the settings.
    """

    def __init__(self, tree: Tree, folder: Path, units: Path) -> None:
        self.tree = tree
        self.folder = folder
        self.units = units

    def _files(self) -> Iterator[tuple[str, Path]]:
        for program in ("agent", "controller"):
            for file in (self.folder / f"{program}.toml", self.units / f"vagus-{program}.service"):
                if file.is_file():
                    yield program, file

    def save(self, version: str) -> None:
        """Save the current settings and units in the directory of `version`, the release that ran with them."""
        for _, file in self._files():
            _replace(self.tree.path(version) / file.name, file.read_bytes(), file.stat())

    def restore(self, version: str, other: str, *, units: bool, check: bool) -> list[str]:
        """Restore the saved files that release `version` needs in order to start, and return notes for the user.

        The current files belong to release `other`, and are backed up before they are replaced. If `version` accepts a
        current settings file, that file is kept, because it may contain newer edits.
        """
        notes, reload = [], False
        for program, file in self._files():
            saved, is_settings = self.tree.path(version) / file.name, file.parent == self.folder
            if is_settings:
                reason = self._config_error(version, program, file)
                if reason and (not saved.is_file() or self._config_error(version, program, saved)):
                    notes.append(
                        f"release {version} rejects {file}: {reason}. Fix the file, then restart vagus-{program}"
                    )
                    continue
            else:
                reason = "it was installed with that release" if units and saved.is_file() else ""
            if not reason:
                continue
            previous, current = saved.read_bytes(), file.read_bytes()
            if previous == current:
                continue
            copy = self.tree.path(other) / file.name
            shipped = (self.tree.shipped(other).get(file.name), copy.read_bytes() if copy.is_file() else None)
            if is_settings or current not in shipped:
                backup = self._backup_path(file.name, other, current)
                notes.append(
                    f"restored {file} from release {version} ({reason}); the file from {other} is saved as {backup}"
                )
                if not check and not backup.exists():
                    _replace(backup, current, file.stat())
            if not check:
                _replace(file, previous, file.stat())
                reload = reload or not is_settings
        if reload and Path(SYSTEMD).is_dir():
            _run(["systemctl", "daemon-reload"], self.tree.root)
        return notes

    def _config_error(self, version: str, program: str, file: Path) -> str:
        """Return the first error that `check-config` finds in `file`, or "" if there is none or it cannot run."""
        command = [str(self.tree.path(version) / f"bin/vagus-{program}"), "check-config", "--no-files", "--config"]
        try:
            result = _run([*command, str(file)], self.tree.path(version))
        except (OSError, subprocess.TimeoutExpired):
            return ""
        output = (result.stderr.strip().splitlines() or ["no error message"])[0]
        return output.replace(f"vagus-{program}: ", "").replace(f"{file}: ", "") if result.returncode == 2 else ""

    def _backup_path(self, name: str, version: str, content: bytes) -> Path:
        """Return a path for a backup copy that does not overwrite a different file."""
        path = self.folder / f"{name}.of-{version}"
        number = 1
        while path.exists() and path.read_bytes() != content:
            number += 1
            path = self.folder / f"{name}.of-{version}.{number}"
        return path


class ServiceManager:
    """Updates this machine's systemd units and restarts their services.

    It never adds or enables a unit, and never starts one that was stopped.
    """

    def __init__(self, tree: Tree, units: Path, echo: Callable[[str], None]) -> None:
        self.tree = tree
        self.units = units
        self.echo = echo
        self.changed = False
        self.notes: list[str] = []

    def switch_to(self, version: str) -> None:
        """Update the unit files, and restart the services that do not run `version` yet."""
        renewed = self._update_units(version)
        self._update_apparmor(version)
        self._systemctl("daemon-reload")
        if "vagus-broker.service" in renewed and self._state("vagus-broker")[0] == "active":
            self._restart("vagus-broker")
        if self._is_outdated("vagus-controller", version):
            self._restart("vagus-controller")
        agent, tunnel = self._is_outdated("vagus-agent", version), self._state("vagus-tunnel")[0]
        # Reload a running tunnel instead of restarting it, which keeps the interface and its sessions.
        if tunnel == "failed" or (agent and tunnel == "active"):
            self._restart("vagus-tunnel", "restart" if tunnel == "failed" else "reload")
        if agent:
            self._restart("vagus-agent")
        if (self.units / "vagus-names.service").is_file() and self._is_outdated("vagus-names", version):
            self._restart("vagus-names")
        # Restart vagus-upgrade (the remote upgrade service) only if it has failed. If the service is running, it may
        # have started this installer. In that case the service restarts itself afterwards.
        if self._state("vagus-upgrade")[0] == "failed":
            self._systemctl("restart", "vagus-upgrade")

    def _update_apparmor(self, version: str) -> None:
        """Let the broker use its folders under AppArmor."""
        release = self.tree.path(version)
        if (self.units / "vagus-broker.service").is_file() and (self.units / "../../apparmor.d").is_dir():
            result = _run([str(release / "bin/python"), "-I", "-m", "vagus_install.apparmor"], release)
            self.notes += result.stdout.splitlines()
            if result.returncode != 0:
                self.notes += [
                    f"cannot add the broker's AppArmor rules: {end}" for end in result.stderr.splitlines()[-1:]
                ]

    def _update_units(self, version: str) -> list[str]:
        """Replace the unit files with those of `version`, and return the names of the replaced files.

        A unit that matches no release's shipped copy was edited by the user and is left alone.
        """
        shipped, renewed = self.tree.shipped(version), []
        others = [self.tree.shipped(other) for other in self.tree.present() if other != version]
        for file in sorted([*self.units.glob("vagus-*"), *self.units.glob("vagus-*.d/*.conf")]):
            if file.name not in shipped or not file.is_file() or file.read_bytes() == shipped[file.name]:
                continue
            current, earlier = file.read_bytes(), [other.get(file.name) for other in others]
            if current in earlier:
                self.echo(f"Renewing {file}")
                _replace(file, shipped[file.name], file.stat())
                renewed.append(file.name)
                self.changed = True
            elif shipped[file.name] not in earlier:
                new = next(self.tree.path(version).glob(f"{_EXAMPLES}/{file.name}"))
                self.notes.append(f"{file} was edited, and is left as it is. This release comes with {new}")
        return renewed

    def _is_outdated(self, unit: str, version: str) -> bool:
        state, pid = self._state(unit)
        if state != "active":
            return state != "inactive"
        try:
            # To find out which release the process runs, look at the paths of the extension modules that it has loaded.
            maps = Path(f"/proc/{pid}/maps").read_text(errors="replace").splitlines()
            # The main process of vagus-names is a shell, whose first argument is the release's script.
            script = Path(f"/proc/{pid}/cmdline").read_text(errors="replace").split("\0")[1:2]
        except OSError:
            return True
        release_dir = f"{self.tree.path(version).resolve()}/"
        paths = maps + script if unit == "vagus-names" else maps
        return not any(release_dir in line and not line.endswith("(deleted)") for line in paths)

    def _state(self, unit: str) -> tuple[str, str]:
        lines = self._systemctl("show", "--property=ActiveState,MainPID", unit).stdout.splitlines()
        properties = {key: value for key, _, value in (line.partition("=") for line in lines)}
        return properties.get("ActiveState", "inactive"), properties.get("MainPID", "0")

    def _restart(self, unit: str, verb: str = "restart") -> None:
        self.echo(f"{verb.capitalize()}ing {unit}")
        self.changed = True
        if self._systemctl(verb, unit).returncode != 0:
            raise Refused(f"{unit} failed to {verb}: see sudo journalctl -u {unit}")

    def _systemctl(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return _run(["systemctl", *arguments], self.tree.root)


# --- 6. The release offered to nodes ---------------------------------------------------------------------------------


class OfferedRelease:
    """The copy of a release that nodes download from the controller on this machine.

    The previously offered release is kept in a second folder, for rollbacks.
    """

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.previous_folder = folder.with_name(f"{folder.name}.previous")

    @classmethod
    def from_settings(cls, settings: Path) -> OfferedRelease | None:
        try:
            return cls(Path(_read_toml(settings)["join"].get("release", f"{DEFAULT_ROOT}/offered")))
        except (OSError, ValueError, KeyError, TypeError, AttributeError, RecursionError):
            return None

    def put(self, release: Release) -> bool:
        """Make `release` the one that nodes download from this controller. Return whether that changed anything."""
        offered = _try_load_release(self.folder)
        if offered is not None and offered.sums == release.sums:
            return False
        staging = self.folder.with_name(f".{self.folder.name}.new")
        shutil.rmtree(staging, ignore_errors=True)
        release.copy(staging)
        os.sync()
        if offered is not None and offered.version != release.version:
            shutil.rmtree(self.previous_folder, ignore_errors=True)
            self.folder.replace(self.previous_folder)
        shutil.rmtree(self.folder, ignore_errors=True)
        staging.replace(self.folder)
        return True

    def switch_to(self, version: str) -> bool:
        """Let nodes download `version` again, if it was kept for a rollback. Return whether anything changed."""
        offered, previous = _try_load_release(self.folder), _try_load_release(self.previous_folder)
        if previous is None or previous.version != version or (offered is not None and offered.version == version):
            return False
        return self.put(previous)


# --- 7. Actions ------------------------------------------------------------------------------------------------------


def check_upgrade(tree: Tree, version: str = "") -> None:
    """Refuse an upgrade from a release that is too old, and one that would leave a node without a way to upgrade.

    Nodes download only their controller's release. `version` is the new release, if it is known already.
    """
    active, settings = tree.active, Path(SETTINGS, "controller.toml")
    if active is None or active == version:
        return
    if _is_too_old(active):
        raise Refused(
            f"release {active} is active, and an upgrade needs {OLDEST_RELEASE} or newer. Nothing was changed. First "
            f"upgrade the whole fleet to {OLDEST_RELEASE}, which is commit {OLDEST_COMMIT}. If the controller is "
            "newer than that already, run `sudo vagus-agent uninstall --yes` here, and add the node again"
        )
    if _minor_release(active) != _minor_release(OLDEST_RELEASE) or _minor_release(version) == _minor_release(active):
        return
    lines = []
    # A controller that does not answer may need the upgrade. It then reports old agents as a blind spot.
    with contextlib.suppress(OSError, subprocess.TimeoutExpired):
        if settings.is_file():
            command = [str(tree.path(active) / "bin/python"), "-I", "-c", _LIST_NODES, str(settings)]
            lines = _run(command, tree.root).stdout.splitlines()
    stranded = [f"{name} ({old})" for name, _, old in (line.partition(" ") for line in lines) if _is_too_old(old)]
    if stranded:
        raise Refused(
            f"these nodes need release {OLDEST_RELEASE} first, and could not download it after this upgrade: "
            f"{', '.join(stranded)}. Nothing was changed. Upgrade them with `sudo vagusctl upgrade`, or with the "
            f"rollout.yml of commit {OLDEST_COMMIT}. Remove a node that is gone with `sudo vagusctl nodes remove NAME`"
        )


def unused_parts(tree: Tree, release: Release) -> list[str]:
    """Return the active release's parts that an upgrade to `release` leaves out.

    A node without etcd gives up the part etcd only if it has downloaded `release`, and so can download the part too.
    """
    found = Path(SETTINGS, "etcd.toml")
    try:
        is_used = "etcd" in _read_toml(Path(SETTINGS, "agent.toml")) or (found.exists() and "etcd" in _read_toml(found))
    except (OSError, ValueError, RecursionError):
        is_used = True
    return ["etcd"] if release.folder.parent == tree.root / "download" and not is_used else []


def _minor_release(version: str) -> list[int]:
    return [int(number) for number in re.findall(r"[0-9]+", version)[:2]]


def _is_too_old(version: str) -> bool:
    return bool(version) and _minor_release(version) < _minor_release(OLDEST_RELEASE)


class Installer:
    """Installs, activates, rolls back or removes releases, during one run of this program.

    `changed` records whether anything was changed or, in a dry run (`check`), would be.
    """

    def __init__(
        self,
        tree: Tree,
        *,
        check: bool,
        settings: SavedSettings | None = None,
        echo: Callable[[str], None] = lambda _: None,
    ) -> None:
        self.tree = tree
        self.echo = echo
        self.check = check
        self.settings = settings
        self.changed = False
        # Messages for the user about settings and units.
        self.notes: list[str] = []
        # The wheels that `install` has no use for, because their packages are installed already.
        self.spare_wheels: set[Path] = set()
        # The releases that this run has already verified to start.
        self._verified: set[str] = set()
        # The releases that `current` and `previous` point to. In a dry run (`check`), the links stay as they are and
        # only these attributes change.
        self.active, self.previous = tree.active, tree.previous

    def install(self, release: Release, parts: Sequence[str]) -> None:
        version, tree, node = release.version, self.tree, this_node()
        release.check_node(node)
        record = tree.record(version)
        before = record or {"parts": [], "wheels": {}, "python": node.python}
        parts = tree.parts(version, parts, unused_parts(tree, release))
        wheels = release.wheels(node.target, parts)
        wanted = _hashes(wheels)
        newer = {python: release.wheels(target, parts) for python, target in release.newer_pythons(node).items()}
        prepared, was_prepared = (
            {python: _hashes(newer_wheels) for python, newer_wheels in newer.items()},
            before.get("newer", {}),
        )
        starts = record is not None and not startup_error(tree.path(version), version, before["parts"])
        if starts:
            self._verified.add(version)
        # True if an OS upgrade has replaced Python, and the release already has the packages for the new version.
        python_upgraded = (
            starts and node.python in was_prepared and (tree.path(version) / "bin/python").samefile(sys.executable)
        )
        if python_upgraded:
            before = {**before, "python": node.python, "wheels": was_prepared[node.python]}
        differing = [name for name in wanted if before["wheels"].get(name, wanted[name]) != wanted[name]]
        if starts and version == self.active and before["python"] != node.python:
            raise Refused(
                f"{version} is active and was installed for Python {before['python']}: run this with "
                f"python{before['python']}"
            )
        if starts and version == self.active and differing:
            raise Refused(
                f"{version} is active and was installed from different files ({', '.join(differing)}): give the "
                "changed release a new version, or build it in a git clone"
            )
        reusable = starts and before["python"] == node.python and not differing
        complete = wanted.items() <= before["wheels"].items() and prepared.items() <= was_prepared.items()
        if reusable and complete and not python_upgraded:
            return
        if reusable:
            self.spare_wheels = {path for item, path in wheels.items() if item.name in before["wheels"]}
            if _has_controller(parts) and not _has_controller(before["parts"]):
                self.spare_wheels -= {path for item, path in wheels.items() if item.name == "vagus"}
        release.verify(path for each in (wheels, *newer.values()) for path in each.values() if self._needs(path))
        self.changed = True
        if self.check:
            return
        self.echo(f"Installing vagus {version} ({', '.join(parts)}) for Python {node.python}")
        folder = tree.path(version)
        settled = set(_files_in(_site_packages(folder, node.python))) if reusable else set()
        if reusable:
            added = {item: path for item, path in wheels.items() if self._needs(path)}
            _check_disk_space(folder, added.values(), _DISK_SPACE_FACTOR)
            install_wheels(tree, version, added, parts)
        else:
            create_venv(tree, version, wheels, parts)
        for python, newer_wheels in newer.items():
            prepare_newer_python(
                folder, node.python, python, [path for path in newer_wheels.values() if path not in wheels.values()]
            )
        tree.share_packages(version, settled)
        release.copy_index(folder / INDEX, node)
        tree.write_record(version, node, parts, wanted, prepared)
        self._verified.add(version)

    def _needs(self, wheel: Path) -> bool:
        return wheel not in self.spare_wheels

    def missing(self, release: Release, parts: Sequence[str]) -> list[str]:
        """Return the files that `install` needs and that `release` lacks. This is a dry run, so `check` must be set."""
        release.check_node(this_node())
        names = release.missing(this_node(), self.tree.parts(release.version, parts, unused_parts(self.tree, release)))
        try:
            self.install(release, parts)
        except Refused:
            return [name for name in names if self._needs(release.folder / name)]
        # No wheel is needed if the release is still installed, as after a rollback.
        return []

    def activate(self, version: str) -> None:
        self._require_complete(version)
        if version == self.active:
            return
        self.changed = True
        if self.settings is not None and self.active is not None:
            if not self.check:
                self.settings.save(self.active)
            # Restore only the settings. The systemd units are updated later, by --restart or Ansible's rollout.yml.
            self.notes = self.settings.restore(version, self.active, units=False, check=self.check)
        leaving = self.active
        self.active, self.previous = version, self.active or self.previous
        if not self.check:
            self.tree.activate(version)
            if self.settings is not None:
                self.notes += saved_firewall_problems(self.tree.path(version))
                self.notes += remaining_steps(self.tree.path(version)) if leaving is not None else []

    def roll_back(self) -> str:
        if self.previous is None:
            raise Refused("cannot roll back: there is no previous release")
        self._require_complete(self.previous)
        if self.previous != self.active:
            self.changed = True
            # Restore the previous release's settings before switching to it. An interruption in between is harmless,
            # because the newer release can start with the older settings too.
            if self.settings is not None and self.active is not None:
                self.notes = self.settings.restore(self.previous, self.active, units=True, check=self.check)
            self.active = self.previous
            if not self.check:
                self.tree.roll_back(self.previous)
        return self.previous

    def restart(self, services: ServiceManager, *, undo: bool) -> None:
        """Restart the services on the active release. With `undo`, roll back to the previous release if that fails."""
        failed = self.active
        if self.check or failed is None:
            return
        try:
            services.switch_to(failed)
        except Refused as refused:
            if not undo:
                raise
            self.echo(f"{refused}. Rolling back")
            services.switch_to(self.roll_back())
            raise Refused(f"with release {failed}, {refused}. Rolled back to {self.active}") from None
        self.changed = self.changed or services.changed
        self.notes += services.notes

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

    def prune(self, count: int) -> None:
        records = {version: self.tree.record(version) for version in self.tree.present()}
        serials = {version: record["serial"] for version, record in records.items() if record is not None}
        kept = versions_to_keep(serials, (self.active, self.previous), count)
        for version in records:
            if version not in kept:
                self.remove(version)

    def install_commands(self, commands: Path | None) -> None:
        """Copy this program into ROOT, and add links to the active release's programs in `commands`.

        Existing files in `commands` are not replaced.
        """
        if self.check:
            return
        installed_copy = self.tree.root / "install-release"
        if not installed_copy.exists() or installed_copy.read_bytes() != Path(__file__).read_bytes():
            staging = installed_copy.with_name(".install-release.new")
            shutil.copyfile(__file__, staging)
            staging.chmod(0o755)
            staging.replace(installed_copy)
        record = self.tree.record(self.active) if self.active is not None else None
        for name, part in PROGRAMS.items():
            if commands is None or record is None or part not in record["parts"]:
                continue
            # The links are only a convenience, so ignore failures.
            with contextlib.suppress(OSError):
                (commands / name).symlink_to(self.tree.root / "current/bin" / name)

    def _require_complete(self, version: str) -> None:
        if _is_too_old(version):
            raise Refused(f"cannot switch to release {version}: the oldest supported release is {OLDEST_RELEASE}")
        if version in self._verified or (self.check and self.changed):
            return
        record = self.tree.record(version)
        if record is None:
            present = version in self.tree.present()
            raise Refused(f"release {version} is {'incomplete: install it again' if present else 'not installed'}")
        problem = startup_error(self.tree.path(version), version, record["parts"])
        if problem:
            raise Refused(f"release {version} does not start on this node: {problem}; install it again")

    def releases(self) -> list[dict[str, Any]]:
        releases = []
        for version in self.tree.present():
            record = self.tree.record(version)
            parts = record["parts"] if record is not None else []
            releases.append({"version": version, "whole": record is not None, "parts": parts})
        return releases


def _hashes(wheels: Iterable[Requirement]) -> dict[str, str]:
    return {requirement.name: requirement.sha256 for requirement in wheels if TOOL not in requirement.parts}


# --- 8. Command line -------------------------------------------------------------------------------------------------


def main(arguments: Sequence[str] | None = None) -> int:
    options = _parse_options(arguments)
    os.umask(0o022)
    try:
        response = execute(options)
    except Refused as refused:
        sys.stderr.write(f"install-release: {refused}\n")
        return 1
    except OSError as error:
        sys.stderr.write(f"install-release: {error.filename or options.root}: {error.strerror}\n")
        return 1
    except KeyboardInterrupt:
        sys.stderr.write("install-release: interrupted; run it again to finish\n")
        return 130
    sys.stdout.write(json.dumps(response) + "\n")
    return 0


def execute(options: argparse.Namespace) -> dict[str, Any]:
    if sys.version_info < MIN_PYTHON:
        this_node()
    root = Path(os.path.abspath(options.root))
    release = Release(Path(os.path.abspath(options.release)), options.digest) if options.release else None
    if release is not None and options.activate not in (None, True, release.version):
        raise Refused(f"{release.folder} is release {release.version}, not {options.activate}")
    if is_armv6() and set(options.parts) - {"agent"}:
        raise Refused(
            "this is an ARMv6 processor (Pi 1, Zero or Zero W), and the controller and etcd monitoring need ARMv7 or "
            "newer. Install only the agent here, with --parts agent"
        )
    if options.restart and not (root == Path(DEFAULT_ROOT) and Path(SYSTEMD).is_dir()):
        raise Refused(f"--upgrade and --restart need systemd, and vagus in {DEFAULT_ROOT}")
    echo = _echo if options.restart else lambda _: None
    with _locked(root, read_only=options.check or options.list or options.missing):
        tree = Tree(root)
        settings = SavedSettings(tree, Path(SETTINGS), Path(UNITS)) if root == Path(DEFAULT_ROOT) else None
        offer = OfferedRelease.from_settings(Path(SETTINGS, "controller.toml")) if options.restart else None
        if release is not None or options.activate:
            check_upgrade(tree, release.version if release is not None else options.activate)
        if release is not None and options.missing:
            needed = Installer(tree, check=True).missing(release, options.parts)
            return {"missing": needed if offer is None else [name for name in release.sums if not release.has(name)]}
        installer = Installer(tree, check=options.check, settings=settings, echo=echo)
        version, previously_active = options.remove, tree.active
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
        if release is not None or options.activate or options.rollback:
            installer.install_commands(Path(BIN_DIR) if str(root) == DEFAULT_ROOT else None)
        if options.restart:
            undo = not options.rollback and previously_active not in (None, installer.active)
            installer.restart(ServiceManager(tree, Path(UNITS), echo), undo=undo)
        if offer is not None and not options.check and (offer.put(release) if release else offer.switch_to(version)):
            echo(f"{offer.folder}: nodes now get release {version}")
            installer.changed = True
        if options.keep:
            installer.prune(options.keep)
        if not options.check and not options.list:
            tree.share_wheels()
        response = {
            "changed": installer.changed,
            "version": version,
            "active": installer.active,
            "previous": installer.previous,
        }
        if installer.notes:
            response["notes"] = installer.notes
        if options.list:
            response["releases"] = installer.releases()
        return response


def _parse_options(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = _parser()
    options = parser.parse_args(arguments)
    if (options.upgrade or options.missing) and not options.release:
        parser.error("--upgrade and --missing need --release DIR")
    if options.upgrade:
        options.activate, options.restart, options.keep = options.activate or True, True, options.keep or _DEFAULT_KEEP
    if options.parts is None:
        options.parts = [] if options.upgrade or is_armv6() else list(PARTS)
    if options.restart and not (options.activate or options.rollback):
        parser.error("--restart goes with --activate or --rollback")
    if options.activate is True and not options.release:
        parser.error("--activate needs a VERSION, or --release DIR")
    if options.activate and (options.rollback or options.remove):
        parser.error("--activate can only be used alone or with --release")
    if not (options.release or options.rollback or options.list or options.remove or options.activate or options.keep):
        parser.error("one of --release, --activate, --rollback, --list, --remove, --keep is required")
    return options


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="install-release",
        description="Installs vagus releases side by side, offline, and switches between them. Prints one line of "
        "JSON: changed, version, active, previous.",
    )
    action = parser.add_mutually_exclusive_group()
    action.add_argument("--release", metavar="DIR", help="install the release in DIR, or finish an interrupted install")
    action.add_argument("--rollback", action="store_true", help="switch to the previous release")
    action.add_argument("--list", action="store_true", help="list the installed releases")
    action.add_argument("--remove", metavar="VERSION", type=_version_arg, help="remove a release that is not active")
    parser.add_argument(
        "--activate",
        nargs="?",
        const=True,
        metavar="VERSION",
        type=_version_arg,
        help="switch to VERSION, or to the release given with --release",
    )
    parser.add_argument(
        "--keep",
        metavar="N",
        type=_count_arg,
        help="keep only N releases: the active, the previous and the newest ones",
    )
    parser.add_argument(
        "--parts",
        metavar="PART,…",
        type=_parts_arg,
        help=f"any of {', '.join(PARTS)}, besides those of the active release (default: all)",
    )
    parser.add_argument("--restart", action="store_true", help="after a switch, renew the units and restart what runs")
    parser.add_argument(
        "--upgrade",
        action="store_true",
        help=f"with --release: the active release's parts, --activate, --restart, --keep {_DEFAULT_KEEP}",
    )
    parser.add_argument("--missing", action="store_true", help="with --release: only list the files that DIR lacks")
    parser.add_argument("--digest", metavar="SHA256", default="", help="expected SHA-256 of SHA256SUMS")
    parser.add_argument("--root", metavar="DIR", default=DEFAULT_ROOT, help=DEFAULT_ROOT)
    parser.add_argument(
        "--check", action="store_true", help="verify and show what would change, without changing anything"
    )
    return parser


def _version_arg(text: str) -> str:
    if not _VERSION.fullmatch(text):
        raise argparse.ArgumentTypeError(f"{text!r} is not a valid version (example: 0.10.0)")
    return text


def _count_arg(text: str) -> int:
    if not text.isdigit() or int(text) < 1:
        raise argparse.ArgumentTypeError("expected a number of releases, 1 or more")
    return int(text)


def _parts_arg(text: str) -> list[str]:
    parts = text.split(",")
    if not set(parts) <= set(PARTS):
        raise argparse.ArgumentTypeError(f"{text!r}: expected a comma-separated list of {', '.join(PARTS)}")
    return parts


def _echo(text: str) -> None:
    # A closed terminal must not stop an upgrade halfway.
    with contextlib.suppress(OSError):
        os.write(2, f"{text}\n".encode())


# --- 9. Processes and files ------------------------------------------------------------------------------------------


def _run(command: Sequence[str], folder: Path, **extra_env: str) -> subprocess.CompletedProcess[str]:
    """Run a command in a clean environment, so that the caller's Python and pip settings do not affect it."""
    environment = {
        "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
        "LC_ALL": "C.UTF-8",
        "HOME": str(folder),
        "PIP_CONFIG_FILE": os.devnull,
        **extra_env,
    }
    return subprocess.run(
        list(command), env=environment, cwd="/", capture_output=True, text=True, timeout=_COMMAND_TIMEOUT_S, check=False
    )


def _replace(file: Path, content: bytes, like: os.stat_result) -> None:
    """Replace a file atomically, following symlinks. The new file gets the owner and mode of `like`."""
    file = Path(os.path.realpath(file))
    staging = file.with_name(f".{file.name}.new")
    with contextlib.suppress(FileNotFoundError):
        staging.unlink()
    with os.fdopen(os.open(staging, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as stream:
        os.fchown(stream.fileno(), like.st_uid, like.st_gid)
        os.fchmod(stream.fileno(), like.st_mode & 0o777)
        stream.write(content)
        stream.flush()
        os.fsync(stream.fileno())
    staging.replace(file)
    _sync_folder(file.parent)


def _read_toml(file: Path) -> dict[str, Any]:
    import tomllib

    data = file.read_bytes()
    return tomllib.loads(re.sub("\r*\n|\r", "\n", data.decode(json.detect_encoding(data))))


def _files_in(folders: Iterable[Path]) -> list[Path]:
    """Return the regular files below `folders`."""
    paths = (path for folder in folders for path in sorted(folder.rglob("*")))
    return [path for path in paths if path.is_file() and not path.is_symlink()]


def link_identical(files: Iterable[Path], originals: Iterable[Path]) -> None:
    """Replace each of `files` by a hard link to one of `originals` or to an earlier file, if the two are identical.

    Identical means the same name, content, owner and mode. A file that cannot be linked stays a copy.
    """
    candidates: dict[tuple[object, ...], list[Path]] = {}

    def similar_to(file: Path) -> list[Path]:
        stat = file.stat()
        return candidates.setdefault((file.name, stat.st_dev, stat.st_size, stat.st_mode, stat.st_uid, stat.st_gid), [])

    for original in originals:
        similar_to(original).append(original)
    for file in files:
        similar = similar_to(file)
        twin = next((other for other in similar if _has_same_content(file, other)), None)
        if twin is None:
            similar.append(file)
        elif not twin.samefile(file):
            staging = file.with_name(f".{file.name}.link")
            with contextlib.suppress(OSError):
                staging.unlink(missing_ok=True)
                os.link(twin, staging)
                staging.replace(file)


def _has_same_content(file: Path, other: Path) -> bool:
    try:
        return file.samefile(other) or filecmp.cmp(file, other, shallow=False)
    except OSError:
        # An unreadable file of an old release must not stop the installation that replaces it.
        return False


def _sync_folder(folder: Path) -> None:
    handle = os.open(folder, os.O_RDONLY)
    try:
        os.fsync(handle)
    finally:
        os.close(handle)


def _switch_to_newer_python() -> None:
    """Run this program again with a Python that is new enough, if there is one. The active release's comes first."""
    is_new_enough = f"import sys; sys.exit(sys.version_info < {MIN_PYTHON})"
    for name in (os.path.realpath(f"{DEFAULT_ROOT}/current/bin/python"), *(f"python3.{n}" for n in (14, 13, 12, 11))):
        python = shutil.which(name)
        if python and subprocess.run([python, "-Ic", is_new_enough], capture_output=True, check=False).returncode == 0:
            os.execv(python, [python, "-I", *sys.argv])


if __name__ == "__main__":
    if sys.version_info < MIN_PYTHON:
        _switch_to_newer_python()
    sys.exit(main())
