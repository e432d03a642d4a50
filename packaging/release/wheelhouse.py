"""Downloads, builds and caches the wheels for a release.

A lock identifies each file by its hash, so the same locks give the same files regardless of changes to the package
index. pip and the build backends are locked too (locks/build.txt) and run in their own environment.
"""

from __future__ import annotations

import hashlib
import os
import re
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Final, NamedTuple

from build_cache import cached, locked, user_cache
from install_release import Refused, Requirement, read_lock

LOCKS: Final = Path(__file__).parent / "locks"
PLATFORMS: Final = ("x86_64", "aarch64", "armv7l")
PYTHONS: Final = ("3.11", "3.12", "3.13", "3.14", "3.15")
# The glibc minor version of Debian 12. Wheels that need a newer glibc would not load there.
MAX_GLIBC: Final = 36
_MIN_GLIBC: Final = {"x86_64": 5, "aarch64": 17, "armv7l": 17}
_MANYLINUX: Final = re.compile(r"manylinux(?:_2_(\d+)|(2014|2010|1))_")
# The Debian release that ships each Python version.
SUITES: Final = {"3.11": "bookworm", "3.13": "trixie"}
_LEGACY: Final = {"2014": 17, "2010": 12, "1": 5}
ZIP_EPOCH: Final = 315532800
# pip's own cache would hold a second copy of every file.
_PIP_OPTIONS: Final = ("--disable-pip-version-check", "--no-input", "--no-cache-dir")
_FILES_PER_PROGRESS_LINE: Final = 20


class BuildTarget(NamedTuple):
    platform: str
    python: str

    def __str__(self) -> str:
        return f"{self.platform}-cp{self.python.replace('.', '')}"

    @property
    def lock(self) -> Path:
        return LOCKS / f"{self}.txt"

    def pip_options(self) -> list[str]:
        """Return the options that make pip select wheels for this target instead of the build machine."""
        tags = [f"linux_{self.platform}"]
        tags += [f"manylinux_2_{n}_{self.platform}" for n in range(MAX_GLIBC, _MIN_GLIBC[self.platform] - 1, -1)]
        tags += [f"manylinux{name}_{self.platform}" for name in ("2014", "2010", "1")]
        return [
            *("--implementation", "cp", "--python-version", self.python),
            *(option for tag in tags for option in ("--platform", tag)),
        ]


def targets(platforms: Iterable[str], pythons: Iterable[str]) -> list[BuildTarget]:
    """Return all supported combinations of platform and Python.

    armv7l wheels are compiled with Debian's headers, so that platform supports only the Pythons of Debian releases.
    """
    candidates = (BuildTarget(platform, python) for platform in platforms for python in pythons)
    return [target for target in candidates if target.platform != "armv7l" or target.python in SUITES]


def needed_glibc(wheels: Iterable[str]) -> tuple[int, int]:
    """Return the oldest glibc version that can load all these wheels."""
    return (2, max((_glibc(wheel) for wheel in wheels), default=0))


def _glibc(wheel: str) -> int:
    tags = wheel.removesuffix(".whl").rsplit("-", 1)[1]
    if tags == "any":
        return 0
    versions = [int(new) if new else _LEGACY[old] for new, old in _MANYLINUX.findall(tags)]
    return min(versions) if versions else MAX_GLIBC


def read_lock_file(path: Path) -> list[Requirement]:
    try:
        return read_lock(path.read_text(), str(path))
    except FileNotFoundError:
        raise Refused(f"{path} is missing: run scripts/build-release --lock to create it") from None


def run(command: Sequence[object], description: str, **environment: str) -> str:
    """Run a command and return its output. If it fails, raise Refused with the last lines that it printed."""
    result = subprocess.run(
        [str(arg) for arg in command],
        env={**os.environ, **environment},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )
    if result.returncode != 0:
        output = "\n".join([*result.stdout.strip().splitlines()[-12:], *result.stderr.strip().splitlines()[-40:]])
        raise Refused(f"{description} failed:\n{output}")
    return result.stdout


def sha256_of(path: Path) -> str:
    """Return the file's hash. An unchanged file is read only once, although every target of a build asks for it."""
    status = path.stat()
    return _hash_file(path, (status.st_ino, status.st_size, status.st_ctime_ns))


@cache
def _hash_file(path: Path, _version: tuple[int, int, int]) -> str:
    return hashlib.sha256(path.read_bytes()).hexdigest()


def _bundled_pip() -> Path | None:
    """Return the wheel from which this Python installs pip into new environments, if it is in a usual place."""
    folders = (sysconfig.get_config_var("WHEEL_PKG_DIR"), f"{sysconfig.get_path('stdlib')}/ensurepip/_bundled")
    return next((wheel for folder in folders if folder for wheel in Path(folder).glob("pip-*.whl")), None)


class Wheelhouse:
    """A persistent cache of wheels and source packages, keyed by hash. Several processes can use it at once."""

    def __init__(self, cache: Path, echo: Callable[[str], None]) -> None:
        self.cache = cache
        self.echo = echo
        self._tools: Path | None = None
        self._used: set[str] = set()

    @property
    def tools(self) -> Path:
        """The Python interpreter of the environment that has the locked pip and build backends."""
        if self._tools is None:
            version = ".".join(map(str, sys.version_info[:3]))
            folder = self.cache / f"tools-cpython{version}-{sha256_of(LOCKS / 'build.txt')[:16]}"
            self._tools = cached(folder, self._install_tools) / "bin/python"
        return self._tools

    def _install_tools(self, folder: Path) -> None:
        """Create the environment. It is renamed afterwards, so its programs work only through `python -m`."""
        self.echo("preparing pip and the wheel build tools")
        # Run Python's own pip from its wheel. Installing it takes long, and the locked pip would replace it at once.
        wheel = _bundled_pip()
        venv = [sys.executable, "-m", "venv", *(["--without-pip"] if wheel else []), folder]
        run(venv, "creating an environment for the build tools")
        pip = [folder / "bin/python", *([wheel / "pip"] if wheel else ["-m", "pip"])]
        install = ("install", "-q", "--no-compile", "--require-hashes", "-r", LOCKS / "build.txt", *_PIP_OPTIONS)
        run([*pip, *install], "preparing the build tools")

    def pip(self, *arguments: object, description: str, **environment: str) -> str:
        return run([self.tools, "-m", "pip", *arguments, *_PIP_OPTIONS], description, **environment)

    def path(self, sha256: str) -> Path | None:
        """Return the cached file with this hash, or None if it is missing or corrupt."""
        for path in (self.cache / "files" / sha256).glob("*"):
            if sha256_of(path) == sha256:
                self._used.add(sha256)
                return path
        return None

    def store(self, path: Path) -> str:
        """Copy a file into the cache and return its hash."""
        sha256 = sha256_of(path)
        folder = self.cache / "files" / sha256
        folder.mkdir(parents=True, exist_ok=True)
        # Copy to a temporary name first, so that no process ever sees a partial file.
        with self.scratch() as scratch:
            shutil.copyfile(path, scratch / path.name)
            (scratch / path.name).replace(folder / path.name)
        return sha256

    def prefetch(self, wanted: Iterable[Requirement]) -> None:
        """Download the missing files of several locks at once. `fetch` retries any that fail, and reports the error."""
        names = {requirement.sha256: f"{requirement.name}/{requirement.file}" for requirement in wanted}
        missing = [name for sha256, name in names.items() if self.path(sha256) is None]
        if not missing:
            return
        script = [str(self.tools), "-u", str(Path(__file__).with_name("fetch_locked.py")), "-qqq", *_PIP_OPTIONS]
        self.echo(f"fetching {len(missing)} files")
        with (
            self.scratch() as folder,
            subprocess.Popen(
                [*script, str(folder), *missing], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True
            ) as process,
        ):
            files = {name.partition("/")[2] for name in missing}
            for count, name in enumerate((line.strip() for line in process.stdout or () if line.strip() in files), 1):
                self.store(folder / name)
                (folder / name).unlink()
                if count % _FILES_PER_PROGRESS_LINE == 0:
                    self.echo(f"fetched {count} of {len(missing)}")

    def fetch(self, target: BuildTarget, wanted: Sequence[Requirement]) -> dict[Requirement, Path]:
        """Return the path of every file in a lock. Files that are not cached are downloaded and verified by pip."""
        missing = [requirement for requirement in wanted if self.path(requirement.sha256) is None]
        if missing:
            self.echo(f"{target}: fetching {len(missing)} files")
        wheels = [requirement for requirement in missing if not requirement.build]
        with self.scratch() as folder:
            if wheels:
                lines = [requirement.line for requirement in wheels]
                self.download(
                    lines, folder, "--only-binary=:all:", *target.pip_options(), description=f"fetching for {target}"
                )
            for requirement in missing:
                if requirement.build:
                    self.download_source(requirement.line, requirement.name, folder)
            for path in folder.glob("*.*"):
                self.store(path)
        paths = {requirement: self.path(requirement.sha256) for requirement in wanted}
        absent = [requirement.file for requirement, path in paths.items() if path is None]
        if absent:
            raise Refused(
                f"{target}: pip did not download {', '.join(absent)}; run scripts/build-release --lock to update the "
                "locks"
            )
        return {requirement: path for requirement, path in paths.items() if path is not None}

    def download(self, lines: Sequence[str], folder: Path, *options: str, description: str) -> None:
        requirements = folder / "requirements"
        requirements.write_text("\n".join(lines) + "\n")
        self.pip(
            *("download", "-q", "--no-deps", "--require-hashes", "--dest", folder, *options, "-r", requirements),
            description=description,
        )

    def download_source(self, line: str, name: str, folder: Path) -> None:
        """Download a source package.

        To read the package's metadata, pip installs build requirements whose versions are not locked. This is harmless,
        because none of them end up in a wheel.
        """
        self.download([line], folder, f"--no-binary={name}", description=f"fetching the source of {name}")

    def build(self, source: Path, epoch: int) -> Path:
        """Build a reproducible wheel from a source package or directory, using the locked tools."""
        with self.scratch() as folder:
            self.pip(
                *("wheel", "-q", "--no-deps", "--no-index", "--no-build-isolation"),
                *("--wheel-dir", folder, source),
                description=f"building {source.name}",
                SOURCE_DATE_EPOCH=str(epoch),
                PYTHONHASHSEED="0",
            )
            (wheel,) = folder.glob("*.whl")
            path = self.path(self.store(wheel))
            assert path is not None
            return path

    def pure_wheel(self, requirement: Requirement, source: Path) -> Path:
        """Return the wheel of a pure Python package that is published only as source, building it if necessary."""
        name = f"{requirement.sha256}-{sha256_of(LOCKS / 'build.txt')}"
        wheel = self.built_wheel(name)
        if wheel is None:
            self.echo(f"building {requirement.name} {requirement.version}")
            wheel = self.build(source, ZIP_EPOCH)
            if not wheel.name.endswith("-none-any.whl"):
                raise Refused(f"{wheel.name} is platform-specific, but the lock marks {requirement.name} as pure")
            self.record_build(name, wheel)
        return wheel

    def built_wheel(self, name: str) -> Path | None:
        """Return a wheel that was built here earlier, or None. `name` identifies the inputs of that build."""
        marker = self.cache / "built" / name
        sha256 = marker.read_text() if marker.exists() else ""
        return self.path(sha256) if sha256 else None

    def record_build(self, name: str, wheel: Path) -> None:
        (self.cache / "built").mkdir(parents=True, exist_ok=True)
        with self.scratch() as scratch:
            (scratch / name).write_text(self.store(wheel))
            (scratch / name).replace(self.cache / "built" / name)

    def prune(self) -> None:
        """Delete the cached files that this run did not use. Dependencies built here stay, because that takes long.

        Waits until no other build uses the cache, so call it outside `in_use`.
        """
        with locked(self._lock_file()):
            needed = self._used | {marker.read_text() for marker in self.cache.glob("built/*")}
            unused = [
                *(folder for folder in self.cache.glob("files/*") if folder.name not in needed),
                *(path for path in self.cache.glob("tools-*") if path / "bin/python" != self._tools),
                *self.cache.glob("scratch-*"),
            ]
            for path in unused:
                if path.is_dir():
                    shutil.rmtree(path)
                else:
                    path.unlink()

    @contextmanager
    def in_use(self) -> Iterator[None]:
        """Keep other processes from pruning the cache for the duration of the block."""
        with locked(self._lock_file(), shared=True):
            yield

    def _lock_file(self) -> Path:
        self.cache.mkdir(parents=True, exist_ok=True)
        (self.cache / "lock").touch()
        return self.cache / "lock"

    @contextmanager
    def scratch(self) -> Iterator[Path]:
        """Provide a temporary folder on the cache's file system."""
        with self.in_use(), tempfile.TemporaryDirectory(prefix="scratch-", dir=self.cache) as folder:
            yield Path(folder)


def default_cache() -> Path:
    return user_cache("vagus-release")


def source_epoch(source: Path) -> int:
    """Return the timestamp for the release's files: SOURCE_DATE_EPOCH, or else the commit time of HEAD."""
    value = os.environ.get("SOURCE_DATE_EPOCH", "")
    if value:
        if not value.isdigit():
            raise Refused(f"SOURCE_DATE_EPOCH is {value!r}: expected a Unix timestamp in seconds")
        return max(int(value), ZIP_EPOCH)
    try:
        return int(run(["git", "-C", source, "log", "-1", "--format=%ct"], "git log"))
    except (Refused, OSError, ValueError):
        return ZIP_EPOCH
