"""Compiles the armv7l wheels that nobody publishes, using Debian's armhf gcc, under qemu-user if necessary.

This takes a few minutes, and the results are cached.
"""

from __future__ import annotations

import shutil
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import lock_release
from install_release import Refused, Requirement
from userland import SUITES, check_machine, run_in, runnable, unpack
from wheelhouse import LOCKS, BuildTarget, Wheelhouse

_PACKAGES: Final = (
    "python3",
    "python3-dev",
    "gcc",
    "libc6-dev",
    "libffi-dev",
    "coreutils",
    "dash",
    "sed",
    "libstdc++6",
)
_ENVIRONMENT: Final = (
    "PYTHONPATH=/build/tools",
    "PATH=/usr/bin:/bin:/build/tools/bin",
    "CC=gcc",
    # Debugging information only makes compiling slower and the wheels larger.
    "CPPFLAGS=-g0",
    # On a 64-bit ARM kernel, Python would name the wheels after the kernel's architecture.
    "_PYTHON_HOST_PLATFORM=linux-armv7l",
)


def compile_all(wheelhouse: Wheelhouse, target: BuildTarget, sources: Mapping[Requirement, Path]) -> None:
    check_machine()
    names = ", ".join(f"{package.name} {package.version}" for package in sources)
    wheelhouse.echo(f"{target}: compiling {names}; a minute or two each")
    with wheelhouse.scratch() as folder:
        root, work = folder / "root", folder / "root/build"
        root.mkdir()
        unpack("armhf", SUITES[target.python], _PACKAGES, wheelhouse.cache, root)
        work.mkdir()
        _install_tools(wheelhouse, target, work)
        with runnable(root, "armhf"):
            for requirement, source in sources.items():
                wheelhouse.record_build(f"{requirement.sha256}-{target}", _compile(root, work, source, target))


def _install_tools(wheelhouse: Wheelhouse, target: BuildTarget, work: Path) -> None:
    """Install the build tools with this machine's pip. An emulated pip would repeat that slowly for every package."""
    pins = lock_release.read_pins((LOCKS / "compile.txt").read_text())
    (work / "requirements").write_text("".join(f"{pin.line}\n" for pin in pins if pin.applies_to(target)))
    wheelhouse.pip(
        *("install", "-q", "--no-deps", "--no-compile", "--require-hashes", "--only-binary=:all:"),
        *("--target", work / "tools", *target.pip_options(), "-r", work / "requirements"),
        description="fetching build dependencies",
    )


def _compile(root: Path, work: Path, source: Path, target: BuildTarget) -> Path:
    shutil.copyfile(source, work / source.name)
    pip = [*_ENVIRONMENT, "python3", "-m", "pip", "--disable-pip-version-check"]
    options = ["--no-deps", "--no-index", "--no-build-isolation", "--no-cache-dir", "--wheel-dir=/build/made"]
    command = [*pip, "wheel", *options, f"/build/{source.name}"]
    run_in(root, "armhf", command, f"compiling {source.name} for {target}")
    wheels = [path for path in (work / "made").glob("*.whl") if path.name.endswith("_armv7l.whl")]
    if len(wheels) != 1:
        raise Refused(f"compiling {source.name} produced {[path.name for path in wheels]}; expected one armv7l wheel")
    wheel = wheels[0].replace(work / wheels[0].name)
    shutil.rmtree(work / "made")
    return wheel
