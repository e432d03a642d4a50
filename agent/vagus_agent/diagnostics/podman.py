"""Reads the network that Podman gives its containers by default.

The host's interfaces do not show this network. Podman creates its bridge only while a container runs, and refuses to
create it if another interface already uses a part of the network.
"""

from __future__ import annotations

import tomllib
from contextlib import suppress
from ipaddress import ip_network
from pathlib import Path
from typing import Final

from vagus_agent.config import Network

_DEFAULT: Final = ip_network("10.88.0.0/16")
_PROGRAMS: Final = (Path("usr/bin/podman"), Path("usr/local/bin/podman"))
# Each file overrides the files before it.
_SETTINGS: Final = ("usr/share/containers/containers.conf", "etc/containers/containers.conf")
_DROP_INS: Final = "etc/containers/containers.conf.d"


def default_network(root: Path = Path("/")) -> Network | None:
    """Return Podman's default network, or None if Podman is not installed or its settings are not readable."""
    network: Network = _DEFAULT
    try:
        if not any((root / program).exists() for program in _PROGRAMS):
            return None
        for file in (*(root / name for name in _SETTINGS), *sorted((root / _DROP_INS).glob("*.conf"))):
            with suppress(FileNotFoundError, KeyError):
                network = ip_network(tomllib.loads(file.read_text("utf-8"))["network"]["default_subnet"], strict=False)
    except (OSError, ValueError, TypeError):
        return None
    return network
