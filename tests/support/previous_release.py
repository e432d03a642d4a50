"""Names the release to which a rollback returns, and takes its sources from git."""

from __future__ import annotations

import subprocess
from pathlib import Path
from typing import Final

from support.sources import REPOSITORY

# Set these two to the latest release when work on the next one begins.
VERSION: Final = "0.10.0"
COMMIT: Final = "86002372c12d"
# The last release that kept no second copies of its files.
COMMIT_0_7: Final = "d3aa7b5ba64c"
# The lab is one of these packages. It drives a release through its internals, so each release runs with its own.
_PACKAGES: Final = ":(glob)*/vagus_*/**"


def extract(tree: Path, commit: str = COMMIT) -> Path:
    """Extract the installed packages of a release, by default the previous one, into `tree`."""
    archive = subprocess.run(["git", "-C", REPOSITORY, "archive", commit, _PACKAGES], capture_output=True, check=False)
    assert archive.returncode == 0, f"this test needs commit {commit}: run `git fetch --unshallow`\n{archive.stderr!r}"
    subprocess.run(["tar", "-x", "-C", tree], input=archive.stdout, check=True)
    return tree


def environment(tree: Path) -> dict[str, str]:
    """Return the environment variables that make Python import vagus from `tree`, which may hold any release."""
    return {"PYTHONPATH": ":".join(sorted({str(file.parents[1]) for file in tree.glob("*/vagus_*/__init__.py")}))}
