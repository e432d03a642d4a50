"""Names the release to which a rollback returns, and takes its sources from git."""

from __future__ import annotations

import subprocess
from pathlib import Path
from typing import Final

from sources import REPOSITORY

# Set these two to the latest release when work on the next one begins.
VERSION: Final = "0.7.0"
COMMIT: Final = "d3aa7b5ba64c"
_PACKAGES: Final = ("agent", "controller", "install", "protocol", "runtime")


def extract(tree: Path) -> Path:
    """Extract the installed packages of the previous release into `tree`."""
    archive = subprocess.run(["git", "-C", REPOSITORY, "archive", COMMIT, *_PACKAGES], capture_output=True, check=False)
    assert archive.returncode == 0, f"this test needs commit {COMMIT}: run `git fetch --unshallow`\n{archive.stderr!r}"
    subprocess.run(["tar", "-x", "-C", tree], input=archive.stdout, check=True)
    return tree


def environment(tree: Path) -> dict[str, str]:
    """Return the environment variables that make Python import vagus from `tree`."""
    return {"PYTHONPATH": ":".join(str(tree / package) for package in _PACKAGES)}
