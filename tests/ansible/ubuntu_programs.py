"""The programs in which Ubuntu differs from Debian: other Pythons from conda-forge, and sudo-rs. All are cached."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import conda_forge
from base_root import run_checked
from build_cache import cached, user_cache

# The version in Ubuntu 26.04.
SUDO_RS: Final = "0.2.13"


def python(version: str) -> Path:
    """Return a folder with this Python in `bin`. The folder can be moved."""
    entry = user_cache("vagus-tests") / f"python-{version}"
    return cached(entry, lambda folder: conda_forge.install(folder, f"python={version}"))


def sudo_rs() -> Path:
    install = ("cargo", "install", "--locked", "sudo-rs", "--version", SUDO_RS, "--bin", "sudo", "--root")
    entry = user_cache("vagus-tests") / f"sudo-rs-{SUDO_RS}"
    return cached(entry, lambda folder: run_checked(["nice", *install, folder], "building sudo-rs")) / "bin/sudo"
