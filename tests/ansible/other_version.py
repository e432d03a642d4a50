"""Creates a modified copy of the source tree, from which tests build another release."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

from playbook_fleet import REPOSITORY
from source_version import release_version
from vagus_protocol import __version__

# The version of a release that is built from this repository. Its directory is named after `__version__`.
BUILT_VERSION = release_version(REPOSITORY)


def copy_source(directory: Path, version: str, *changes: tuple[str, str, str]) -> Path:
    """Copy this source tree to `directory` with a new version number, applying (file, old text, new text) changes."""
    listed = subprocess.run(
        ["git", "-C", REPOSITORY, "ls-files", "--cached", "--others", "--exclude-standard"],
        check=True,
        capture_output=True,
        text=True,
    )
    for name in listed.stdout.splitlines():
        if (REPOSITORY / name).is_file() and not name.startswith(("tests/", "docs/images/")):
            (directory / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(REPOSITORY / name, directory / name)
    version_change = (
        "common/vagus_protocol/__init__.py",
        f'__version__ = "{__version__}"',
        f'__version__ = "{version}"',
    )
    for name, old, new in (version_change, *changes):
        text = (directory / name).read_text()
        assert old in text, f"{name} does not contain {old!r}: update this test"
        (directory / name).write_text(text.replace(old, new))
    return directory
