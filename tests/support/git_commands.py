"""Runs git in the repositories that tests create."""

from __future__ import annotations

import subprocess
from pathlib import Path

_SETTINGS = ("-c", "user.name=Test", "-c", "user.email=test@example.org", "-c", "commit.gpgsign=false")


def git(clone: Path, *arguments: str) -> str:
    command = ["git", "-C", clone, *_SETTINGS, *arguments]
    return subprocess.run(command, check=True, capture_output=True, text=True, timeout=60).stdout
