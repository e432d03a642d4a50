"""Resolves a release's dependency versions and writes the lock files in locks/.

There is one lock file for each target (a platform and a Python version). The build tools have their own lock files.

uv resolves the versions once for all targets, so that a fleet has one version of each package. pip then downloads the
files, which reveals the packages that have no wheel for a target.

`pip download --platform` cannot do the resolving, because it evaluates environment markers for the build machine. It
would give armv7l the packages that only x86_64 needs.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

from install_release import PARTS, TOOL, Refused, Requirement
from wheelhouse import LOCKS, PYTHONS, BuildTarget, Wheelhouse, run

BUILD_TOOLS: Final = ("pip", "hatchling>=1.27", "setuptools", "wheel")
COMPILER: Final = "ziglang"
# Packages whose pure Python wheel is used on all targets. SQLAlchemy's compiled wheels would add 80 MB to a
# controller's disk, because there is one for each platform and Python version. etcd3 cannot use protobuf's compiled
# part.
PURE_WHEELS: Final = frozenset({"protobuf", "sqlalchemy"})
# Litestar requires these, but imports them only to invent examples for the OpenAPI document. They take 30 MB.
UNUSED: Final = frozenset({"faker", "polyfactory"})
_HEADER: Final = (
    "# Written by scripts/build-release --lock: requirement, hash, parts: file (how a wheel is made of a source)."
)
_PIN: Final = re.compile(r"([A-Za-z0-9._-]+)==(\S+)(?: *; *(.+))?")
_NO_WHEEL: Final = re.compile(r"No matching distribution found for ([A-Za-z0-9._-]+)==")


class Pin(NamedTuple):
    """A pinned package version, with its environment marker and the hashes of all its files."""

    name: str
    version: str
    marker: str
    hashes: tuple[str, ...]

    def applies_to(self, target: BuildTarget) -> bool:
        if not self.marker:
            return True
        # Import `packaging` lazily, so that building from existing locks needs only the standard library.
        from packaging.markers import Marker

        return Marker(self.marker).evaluate(environment(target))

    @property
    def line(self) -> str:
        return f"{self.name}=={self.version} " + " ".join(f"--hash={digest}" for digest in self.hashes)


def environment(target: BuildTarget) -> dict[str, str]:
    """Return the environment marker values of Debian's Python on `target`."""
    return {
        "implementation_name": "cpython",
        "implementation_version": f"{target.python}.2",
        "os_name": "posix",
        "platform_machine": target.platform,
        "platform_python_implementation": "CPython",
        "platform_release": "",
        "platform_system": "Linux",
        "platform_version": "",
        "python_full_version": f"{target.python}.2",
        "python_version": target.python,
        "sys_platform": "linux",
    }


def read_pins(text: str) -> list[Pin]:
    """Parse the output of `uv pip compile` or pip-compile."""
    pins = []
    for line in text.replace("\\\n", " ").splitlines():
        line = line.split(" #")[0].strip()
        if line and not line.startswith("#"):
            spec, *hashes = line.split(" --hash=")
            match = _PIN.fullmatch(spec.strip())
            if match is None:
                raise Refused(f"uv returned {spec.strip()!r}, which is not a pinned version")
            pins.append(Pin(match[1], match[2], match[3] or "", tuple(digest.strip() for digest in hashes)))
    return pins


def format_line(requirement: Requirement) -> str:
    built = f" ({requirement.build})" if requirement.build else ""
    return f"{requirement.line}  # {' '.join(requirement.parts)}: {requirement.file}{built}"


def write(wheelhouse: Wheelhouse, source: Path, wanted: Sequence[BuildTarget]) -> None:
    LOCKS.mkdir(exist_ok=True)
    wheelhouse.echo("resolving versions with uv")
    with wheelhouse.scratch() as folder:
        tools = folder / "tools.in"
        tools.write_text("\n".join(BUILD_TOOLS) + "\n")
        (LOCKS / "build.txt").write_text(resolve(tools))
        tools.write_text(f"{COMPILER}\n")
        (LOCKS / "compile.txt").write_text(resolve(tools))
        project = source / "pyproject.toml"
        everything = folder / "everything.txt"
        everything.write_text(resolve(project, *(f"--extra={part}" for part in PARTS if part != "agent")))
        chosen = {part: read_pins(resolve(project, "--constraint", everything, *_extra(part))) for part in PARTS} | {
            TOOL: [pin for pin in read_pins((LOCKS / "build.txt").read_text()) if pin.name == TOOL]
        }
    needs: dict[BuildTarget, dict[Pin, tuple[str, ...]]] = {}
    for target in wanted:
        parts: dict[Pin, tuple[str, ...]] = {}
        for part, pins in chosen.items():
            for pin in pins:
                if pin.applies_to(target) and pin.name not in UNUSED:
                    parts[pin] = (*parts.get(pin, ()), part)
        needs[target] = _merge_pins(parts, target)
    locks = {target: _select_files(wheelhouse, target, parts) for target, parts in needs.items()}
    pure = _pure_packages(locks)
    locks = {target: [_mark_pure(requirement, pure) for requirement in sorted(lock)] for target, lock in locks.items()}
    for target, lock in locks.items():
        target.lock.write_text("\n".join([_HEADER, *map(format_line, lock)]) + "\n")


def _extra(part: str) -> list[str]:
    return [] if part == "agent" else [f"--extra={part}"]


def resolve(project: Path, *options: object, hashes: bool = True) -> str:
    """Return the pinned requirements of `project` for all platforms and Python versions, without index addresses."""
    uv = Path(sys.executable).with_name("uv")
    command = [uv, "pip", "compile", "--quiet", "--universal", "--no-header", "--no-annotate"]
    command += ["--generate-hashes"] if hashes else []
    return run([*command, "--python-version", PYTHONS[0], *options, project], "uv pip compile")


def _merge_pins(parts: dict[Pin, tuple[str, ...]], target: BuildTarget) -> dict[Pin, tuple[str, ...]]:
    """Merge duplicate entries for the same package version.

    Duplicates arise when several parts of vagus, such as agent and controller, require a package with different
    environment markers.
    """
    merged: dict[tuple[str, str], tuple[Pin, tuple[str, ...]]] = {}
    for pin, names in parts.items():
        entry = merged.get((pin.name, pin.version), (pin, ()))
        merged[pin.name, pin.version] = entry[0], tuple(dict.fromkeys((*entry[1], *names)))
    duplicates = {name for name, _ in merged if [other for other, _ in merged].count(name) > 1}
    if duplicates:
        raise Refused(f"{target}: two versions of {', '.join(sorted(duplicates))}")
    return dict(merged.values())


def _select_files(wheelhouse: Wheelhouse, target: BuildTarget, pins: dict[Pin, tuple[str, ...]]) -> list[Requirement]:
    """Return the file to use for each package: its wheel, or its source distribution if it has no wheel."""
    wheelhouse.echo(f"{target}: listing the available files")
    sources: list[Pin] = []
    with wheelhouse.scratch() as folder:
        while True:
            lines = [pin.line for pin in pins if pin not in sources and pin.name not in PURE_WHEELS]
            try:
                wheelhouse.download(
                    lines, folder, "--only-binary=:all:", *target.pip_options(), description=f"resolving for {target}"
                )
                break
            except Refused as refused:
                match = _NO_WHEEL.search(str(refused))
                absent = [pin for pin in pins if match is not None and pin.name == match[1] and pin not in sources]
                if not absent:
                    raise
                sources += absent
        pure = [pin.line for pin in pins if pin.name in PURE_WHEELS]
        wheelhouse.download(pure, folder, "--only-binary=:all:", "--platform=any", description="fetching pure wheels")
        for pin in sources:
            wheelhouse.download_source(pin.line, pin.name, folder)
        by_hash = {wheelhouse.store(path): path.name for path in folder.glob("*.*")}
    requirements = []
    for pin, parts in pins.items():
        hashes = {digest.removeprefix("sha256:") for digest in pin.hashes}
        (sha256,) = hashes & set(by_hash)
        build = "compile" if pin in sources else ""
        requirements.append(Requirement(pin.name, pin.version, sha256, parts, by_hash[sha256], build))
    return requirements


def _pure_packages(locks: dict[BuildTarget, list[Requirement]]) -> set[str]:
    """Return the packages that have no wheel for any target. We assume that they are pure Python."""
    return {
        requirement.name
        for requirement in next(iter(locks.values()))
        if all(other.build for lock in locks.values() for other in lock if other.name == requirement.name)
    }


def _mark_pure(requirement: Requirement, pure: set[str]) -> Requirement:
    return requirement._replace(build="pure") if requirement.name in pure else requirement
