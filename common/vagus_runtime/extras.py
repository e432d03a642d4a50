"""Builds the command that installs a missing optional component. The command depends on how vagus was installed."""

from __future__ import annotations

import shlex
import sys
from pathlib import Path
from typing import Final, NoReturn

# `install-release` writes this file into the virtual environment that it creates.
_RELEASE_MARKER: Final = "vagus-release.json"
# The optional components that a release archive can install, named as in the `--parts` option of `install-release`.
_PARTS: Final = frozenset({"etcd", "controller", "oidc"})


def remedy(extra: str) -> str:
    """Return instructions for installing `extra`, worded as the end of a sentence."""
    if not Path(sys.prefix, _RELEASE_MARKER).exists():
        # This command does not download a package named vagus from an index. pip sees that vagus is already installed,
        # and downloads only the extra's dependencies.
        return f"install it: {shlex.quote(sys.executable)} -m pip install 'vagus[{extra}]'"
    if extra in _PARTS:
        download = "`sudo vagus-agent upgrade --add-etcd`, or " if extra == "etcd" else ""
        return (
            f"to install it, run {download}in the release directory: sudo ./install-release --release . --parts {extra}"
        )
    return f"releases do not include it: install vagus[{extra}] with pip in a separate virtual environment"


def exit_missing(program: str, extra: str, error: ModuleNotFoundError) -> NoReturn:
    """Exit with a message that `program` needs `extra`. Re-raise `error` if vagus should have the missing module."""
    # A release has the controller's modules only with that part.
    is_optional = (error.name or "").startswith("vagus_controller.") and Path(sys.prefix, _RELEASE_MARKER).exists()
    if error.name is None or (error.name.startswith("vagus_") and not is_optional):
        raise error
    sys.exit(f"{program}: the {extra} component is not installed (missing {error.name}); {remedy(extra)}")
