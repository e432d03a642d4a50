"""Gives each build of a git clone its own version, so that any commit can be installed next to any other.

    0.4.0                      the source is not a clone
    0.4.0+g1a2b3c4             commit 1a2b3c4
    0.4.0+g1a2b3c4.d5e6f7a8    that commit with uncommitted changes, identified by a hash of the files

The suffix is a PEP 440 local version. Installers and agents of all releases accept it, and ignore it when they compare
versions.
"""

from __future__ import annotations

import hashlib
import os
import re
import shutil
from pathlib import Path
from typing import Final

from install_release import Refused
from wheelhouse import run

_VERSION_FILE: Final = "common/vagus_protocol/__init__.py"
_VERSION_LINE: Final = re.compile(r'^__version__ = "(.+)"$', re.MULTILINE)
# Changes in these directories cannot affect a release.
_PATHSPEC: Final = ("--", ".", *(f":!{name}" for name in ("ansible", "bench", "docs", "lab", "tests")))
_HASH_DIGITS: Final = 7


def declared_version(source: Path) -> str:
    """Return the version that is written in the source tree."""
    try:
        match = _VERSION_LINE.search((source / _VERSION_FILE).read_text())
    except OSError as error:
        raise Refused(f"{source} is not a vagus source tree: {_VERSION_FILE}: {error.strerror}") from None
    if match is None:
        raise Refused(f'{source / _VERSION_FILE} has no version: expected a line such as __version__ = "0.4.0"')
    return match[1]


def commit(source: Path) -> str:
    """Return the commit hash, with "+" appended if there are uncommitted changes, or "" if `source` is not a clone."""
    if not (source / ".git").exists():
        return ""
    changes = _git(source, "status", "--porcelain", "--untracked-files=normal", *_PATHSPEC)
    return _git(source, "rev-parse", "HEAD").strip() + ("+" if changes else "")


def release_version(source: Path) -> str:
    """Return the version of a release that is built from `source`."""
    version, head = declared_version(source), commit(source)
    if not head:
        return version
    version += f"{'.' if '+' in version else '+'}g{head[:_HASH_DIGITS]}"
    if not head.endswith("+"):
        return version
    digest = hashlib.sha256()
    for name in _files(source):
        digest.update(os.fsencode(name) + b"\0" + hashlib.sha256((source / name).read_bytes()).digest())
    return f"{version}.d{digest.hexdigest()[:_HASH_DIGITS]}"


def stamped_source(source: Path, version: str, scratch: Path) -> Path:
    """Return a source tree that declares `version`: `source` itself if it does, or else a copy in `scratch`."""
    if declared_version(source) == version:
        return source
    copy = scratch / "vagus"
    for name in _files(source):
        (copy / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(source / name, copy / name)
    file = copy / _VERSION_FILE
    file.write_text(_VERSION_LINE.sub(f'__version__ = "{version}"', file.read_text()))
    return copy


def _files(source: Path) -> list[str]:
    listing = _git(source, "ls-files", "-z", "--cached", "--others", "--exclude-standard", *_PATHSPEC)
    return sorted({name for name in listing.split("\0") if (source / name).is_file()})


def _git(source: Path, *arguments: str) -> str:
    # Root often builds in another user's clone. The build runs that clone's code anyway, so git may trust it too.
    # Without --no-optional-locks, `git status` would leave an index that belongs to root.
    options = ("--no-optional-locks", "-c", f"safe.directory={source.resolve()}", "-C", source)
    try:
        return run(["git", *options, *arguments], f"git {arguments[0]} in {source}")
    except FileNotFoundError:
        raise Refused(f"{source} is a git clone, but git is not installed: sudo apt-get install git") from None
