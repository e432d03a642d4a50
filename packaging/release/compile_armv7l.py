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


def compile_all(wheelhouse: Wheelhouse, target: BuildTarget, sources: Mapping[Requirement, Path]) -> None:
    check_machine()
    names = ", ".join(f"{package.name} {package.version}" for package in sources)
    wheelhouse.echo(f"{target}: compiling {names}; a minute or two each")
    with wheelhouse.scratch() as folder:
        root, work = folder / "root", folder / "root/build"
        root.mkdir()
        unpack("armhf", SUITES[target.python], _PACKAGES, wheelhouse.cache, root)
        work.mkdir()
        wheelhouse.download(
            [pin.line for pin in lock_release.read_pins((LOCKS / "compile.txt").read_text()) if pin.applies_to(target)],
            work,
            "--only-binary=:all:",
            *target.pip_options(),
            description="fetching build dependencies",
        )
        with runnable(root, "armhf"):
            for requirement, source in sources.items():
                wheelhouse.record_build(f"{requirement.sha256}-{target}", _compile(root, work, source, target))


def _compile(root: Path, work: Path, source: Path, target: BuildTarget) -> Path:
    shutil.copyfile(source, work / source.name)
    tool = next(path for path in work.glob("pip-*.whl"))
    # On a 64-bit ARM kernel, Python would name the wheels after the kernel's architecture.
    pip = [
        "CC=gcc",
        "_PYTHON_HOST_PLATFORM=linux-armv7l",
        "python3",
        f"/build/{tool.name}/pip",
        "--disable-pip-version-check",
    ]
    options = ["--no-deps", "--no-index", "--find-links=/build", "--no-cache-dir", "--wheel-dir=/build/made"]
    command = [*pip, "wheel", *options, f"/build/{source.name}"]
    run_in(root, "armhf", command, f"compiling {source.name} for {target}")
    wheels = [path for path in (work / "made").glob("*.whl") if path.name.endswith("_armv7l.whl")]
    if len(wheels) != 1:
        raise Refused(f"compiling {source.name} produced {[path.name for path in wheels]}; expected one armv7l wheel")
    wheel = wheels[0].replace(work / wheels[0].name)
    shutil.rmtree(work / "made")
    return wheel
