"""Writes locks/development.txt, which pins every package that the scripts can install into .venv.

One file serves all Python versions and platforms. The scripts use it as constraints, so each installs only the extras
that it needs. It has no hashes, because 32-bit Raspberry Pi OS takes its wheels from an index that builds them itself.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from lock_release import resolve
from wheelhouse import LOCKS, BuildTarget, Wheelhouse, read_lock_file

LOCK: Final = LOCKS / "development.txt"
_HEADER: Final = (
    "# Written by scripts/build-release --lock-development: the versions that the scripts install in .venv.\n"
)


def write(wheelhouse: Wheelhouse, source: Path, released: Iterable[BuildTarget], *, upgrade: bool) -> None:
    """Update the lock. Without `upgrade`, versions stay as they are unless pyproject.toml excludes them.

    Packages that a release contains get the release's version, so that the tests run what the nodes run.
    """
    wheelhouse.echo("resolving the development environment with uv")
    pins = {(item.name, item.version) for target in released for item in read_lock_file(target.lock)}
    # Where the platforms have different versions, pyproject.toml chooses them.
    counts = Counter(name for name, _ in pins)
    shipped = {f"{name}=={version}\n" for name, version in pins if counts[name] == 1}
    with wheelhouse.scratch() as folder:
        constraints, output = folder / "shipped.txt", folder / "output.txt"
        constraints.write_text("".join(sorted(shipped)))
        # uv prefers the versions that it finds in its output file.
        if LOCK.exists() and not upgrade:
            output.write_text(LOCK.read_text())
        options = ("--all-extras", "--constraint", constraints, "--output-file", output)
        resolve(source / "pyproject.toml", *options, hashes=False)
        LOCK.write_text(_HEADER + output.read_text())
