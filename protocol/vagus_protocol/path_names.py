"""How the agent and the controller name a path in their messages."""

from __future__ import annotations


def path_name(path: str) -> str:
    """Return a path's name as it is used in a sentence: "the overlay", "the backup" or "path lte"."""
    return f"the {path}" if path in ("overlay", "backup") else f"path {path}"
