"""Builds Debian userlands for ARM processors, and installs a release in them the way a node does."""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from arm64.userland import check_machine, emulated, run_in, unpack
from build_release import build
from wheelhouse import SUITES, BuildTarget, Wheelhouse, default_cache

REPOSITORY = Path(__file__).parents[2]
INSIDE = Path(__file__).parent / "inside"
PYTHONPATH = f"PYTHONPATH=/{INSIDE.name}"
ARCHITECTURE = {"aarch64": "arm64", "armv7l": "armhf"}
# python3-venv is left out on purpose, because a release includes its own pip.
PACKAGES = ("python3", "coreutils", "dash", "libstdc++6", "zlib1g")


def build_arm_release(platform: str, folder: Path) -> Path:
    """Build a release for `platform` and every supported Python."""
    wheelhouse = Wheelhouse(default_cache(), print)
    return build(wheelhouse, REPOSITORY, folder, [BuildTarget(platform, python) for python in SUITES])


@contextmanager
def installed(release: Path, target: BuildTarget, parts: str, folder: Path, arch: str = "") -> Iterator[Path]:
    """Install the release in an ARM root and yield its path. Its programs can run until the context exits."""
    check_machine()
    arch = arch or ARCHITECTURE[target.platform]
    unpack(arch, SUITES[target.python], PACKAGES, folder)
    shutil.copytree(release, folder / "release")
    shutil.copytree(INSIDE, folder / INSIDE.name)
    with emulated(arch):
        install = [
            PYTHONPATH,
            "python3",
            "/release/install-release",
            "--release",
            "/release",
            "--activate",
            "--parts",
            parts,
        ]
        result = json.loads(run_in(folder, arch, install, f"installing the release for {target}"))
        assert result["changed"] is True
        assert result["active"] == result["version"]
        yield folder
