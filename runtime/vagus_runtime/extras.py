"""What to do where an optional part of vagus is not installed, in a command that works in this very installation."""

from __future__ import annotations

import shlex
import sys
from pathlib import Path
from typing import Final, NoReturn

# install-release writes it into the environment that it makes.
_RELEASE: Final = "vagus-release.json"
# Extras that a release has, by the name of the part there.
_PARTS: Final = frozenset({"etcd", "controller", "oidc"})


def remedy(extra: str) -> str:
    """How to install `extra`, as the end of a sentence."""
    if not Path(sys.prefix, _RELEASE).exists():
        # vagus itself is there, so pip asks no package index for it.
        return f"install it: {shlex.quote(sys.executable)} -m pip install 'vagus[{extra}]'"
    if extra in _PARTS:
        return f"to install it, run as root in the release directory: ./install-release --release . --parts {extra}"
    return f"releases do not include it: install vagus[{extra}] with pip in a separate virtual environment"


def missing(program: str, extra: str, error: ModuleNotFoundError) -> NoReturn:
    """End `program`, which cannot start without `extra`. A module of vagus itself is never an extra's."""
    if error.name is None or error.name.startswith("vagus_"):
        raise error
    sys.exit(f"{program}: the {extra} component is not installed (missing {error.name}); {remedy(extra)}")
