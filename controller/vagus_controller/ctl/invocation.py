"""Adapts the vagusctl commands in hints to the way in which the reader runs vagusctl.

Hints are written as `sudo vagusctl …`, because only root may read the controller's own token. That is wrong for a
reader with another token: sudo would drop VAGUS_TOKEN, and the hint lacks --url and --token-file.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from pathlib import Path
from typing import Final

from vagus_install import docker

DEFAULT_URL: Final = "http://127.0.0.1:8118"
DEFAULT_TOKEN_FILE: Final = Path("/var/lib/vagus-controller/token")

_HINT: Final = re.compile(r"(?:^|(?<=`)|(?<=: ))sudo vagusctl(?= )")
_program: Final = ContextVar("program", default="sudo vagusctl")


@contextmanager
def invoked_with(url: str, token_file: Path | None) -> Iterator[None]:
    """Make `adapt_hints` write commands that reach the same controller with the same token."""
    options = []
    if token_file not in (None, DEFAULT_TOKEN_FILE):
        options = ["--token-file", str(token_file)]
        needs_sudo = "SUDO_USER" in os.environ
    elif token_file is None and os.environ.get("VAGUS_TOKEN"):
        needs_sudo = False
    else:
        # On some servers, the owner logs in as root and sudo is not installed.
        needs_sudo = shutil.which("sudo") is not None
    if url != (DEFAULT_URL if needs_sudo else os.environ.get("VAGUS_URL") or DEFAULT_URL):
        options += ["--url", url]
    previous = _program.set(shlex.join([*(["sudo"] if needs_sudo else []), "vagusctl", *options]))
    try:
        yield
    finally:
        _program.reset(previous)


def adapt_hints(message: str) -> str:
    return _HINT.sub(lambda _: _program.get(), docker.adapt(message))
