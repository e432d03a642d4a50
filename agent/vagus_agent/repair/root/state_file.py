"""Reads the owner's choices from tailscaled's state file, which is available even while tailscaled hangs."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct

from vagus_agent.repair.decision import SavedLogin
from vagus_agent.repair.root.errors import CannotCheck
from vagus_protocol.json_text import from_json

_DEFAULT_SOCKET: Final = "/var/run/tailscale/tailscaled.sock"
_DEFAULT_STATE_DIR: Final = "/var/lib/tailscale"
_DEFAULT_CONTROL_URL: Final = "https://controlplane.tailscale.com"
# tailscaled uses the default server for these values too.
_DEFAULT_CONTROL_ALIASES: Final = ("", "https://login.tailscale.com")


class _SavedPrefs(Struct, rename="pascal"):
    """The fields that we use from Prefs in Tailscale's ipn package. They are required, so that a rename is noticed."""

    want_running: bool
    logged_out: bool
    control_url: str = msgspec.field(name="ControlURL")
    run_ssh: bool = msgspec.field(name="RunSSH")


def find_state_file(command: Sequence[str], socket: str) -> Path:
    """Return the state file of the tailscaled that runs as `command`. That process must be the one behind `socket`."""
    is_tailscaled = bool(command) and Path(command[0]).name.startswith("tailscaled")
    if not is_tailscaled or os.path.realpath(_option(command, "socket") or _DEFAULT_SOCKET) != os.path.realpath(socket):
        raise CannotCheck(f"tailscaled.service does not run the tailscaled that listens on {socket}")
    return Path(_option(command, "state") or f"{_option(command, 'statedir') or _DEFAULT_STATE_DIR}/tailscaled.state")


def read_login(path: Path) -> SavedLogin | None:
    """Return None if the file cannot be used. That includes state in memory, in a TPM or in a cloud service."""
    try:
        entries = from_json(path.read_bytes(), dict[str, bytes | None])
        if "_machinekey" not in entries:
            return None
        profile = entries.get((entries.get("_current-profile") or b"").decode())
        if not profile:
            return SavedLogin(is_logged_in=False)
        prefs = from_json(profile, _SavedPrefs)
    except (OSError, ValueError, msgspec.MsgspecError):
        return None
    serves = any(key.startswith("_serve/") and value not in (None, b"", b"{}") for key, value in entries.items())
    return SavedLogin(
        is_logged_in=not prefs.logged_out,
        wants_running=prefs.want_running,
        control_url=_DEFAULT_CONTROL_URL if prefs.control_url in _DEFAULT_CONTROL_ALIASES else prefs.control_url,
        has_own_servers=prefs.run_ssh or serves,
    )


def _option(command: Sequence[str], name: str) -> str:
    """Return an option's last value. Go accepts one or two dashes, and either "=" or a separate argument."""
    value = ""
    for argument, following in zip(command, (*command[1:], ""), strict=True):
        flag, equals, attached = argument.partition("=")
        if flag in (f"-{name}", f"--{name}"):
            value = attached if equals else following
    return value
