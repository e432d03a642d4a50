"""Reads the problem, if any, that `vagus-agent discover` found with this machine's k3s. The doctor shows it."""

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
