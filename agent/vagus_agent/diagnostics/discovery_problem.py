"""Reads the problem that `vagus-agent discover` recorded on its last run, for the doctor."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import msgspec

from vagus_protocol.json_text import from_json

FILE: Final = Path("/etc/vagus/k3s-problem.json")


class DiscoveryProblem(msgspec.Struct, frozen=True):
    code: str
    text: str
    remedy: str


def read() -> DiscoveryProblem | None:
    """Return the problem, or None if there is none or its file is unreadable."""
    try:
        return from_json(FILE.read_bytes(), DiscoveryProblem)
    except (OSError, ValueError, msgspec.MsgspecError):
        return None
