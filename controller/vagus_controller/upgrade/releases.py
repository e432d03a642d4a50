"""Reads the version and the file list of the release that the controller offers to nodes."""

from __future__ import annotations

from pathlib import Path

import msgspec

from vagus_controller.models.records import Refused
from vagus_protocol.json_text import from_json


class _ReleaseInfo(msgspec.Struct):
    version: str


def read_version(folder: Path) -> str:
    """Return the release's version. Raises Refused and OSError."""
    manifest = folder / "release.json"
    try:
        return from_json(manifest.read_bytes(), _ReleaseInfo).version
    except msgspec.DecodeError as error:
        raise Refused(f"{manifest} on the controller is corrupt ({error}): copy the release there again") from None


def release_file(folder: Path, name: str) -> Path:
    """Return the path of the release's file `name`, which SHA256SUMS must list. Raises `Refused` and `OSError`."""
    sums = (folder / "SHA256SUMS").read_text(errors="replace")
    if name != "SHA256SUMS" and name not in {line.partition("  ")[2] for line in sums.splitlines()}:
        raise Refused(f"the release has no file {name}")
    return folder / name
