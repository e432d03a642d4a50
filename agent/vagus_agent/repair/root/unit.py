"""Inspects and restarts tailscaled's systemd unit."""

from __future__ import annotations

import re
import subprocess
import time
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from vagus_agent.repair.root.errors import CannotCheck

_UNIT: Final = "tailscaled.service"
_SYSTEMCTL_TIMEOUT_S: Final = 20.0
# Seconds that the old process gets to exit. systemd itself would wait 90 s for one that ignores SIGTERM.
_EXIT_S: Final = 10.0
# Seconds until the new process must be ready, counted from the start of the restart.
_RESTART_S: Final = 90.0
_POLL_S: Final = 0.5
_PROXY_VARIABLE: Final = re.compile(r"^[^#\n]*\b(https?|all)_proxy=[\"']?[^\s\"']", re.IGNORECASE | re.MULTILINE)


class TailscaledUnit(NamedTuple):
    """`is_running` is False if the unit is stopped, masked or missing, or if systemd is about to change its state."""

    is_running: bool
    pid: int

    def command(self) -> list[str]:
        """Return the command line of the unit's main process. Raises OSError."""
        return Path(f"/proc/{self.pid}/cmdline").read_text(errors="surrogateescape").split("\0")


def read_unit() -> TailscaledUnit:
    values = dict(_show("LoadState", "ActiveState", "MainPID", "Job"))
    pid = int(values.get("MainPID") or 0)
    is_active = (values.get("LoadState"), values.get("ActiveState")) == ("loaded", "active")
    return TailscaledUnit(is_active and pid > 0 and values.get("Job", "") in ("", "0"), pid)


def has_children(pid: int) -> bool:
    """Return whether the process has a child, as tailscaled has for each session of Tailscale SSH."""
    for file in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if f"\nPPid:\t{pid}\n".encode() in (file / "status").read_bytes():
                return True
    return False


def uses_proxy() -> bool:
    """Return whether the unit's environment sends tailscaled's connections through a proxy."""
    texts = []
    for name, value in _show("Environment", "EnvironmentFiles"):
        if name == "Environment":
            texts.append(value)
        else:
            with suppress(OSError):
                texts.append(Path(value.rpartition(" (")[0]).read_text(errors="replace"))
    return any(map(_PROXY_VARIABLE.search, texts))


def restart(old_pid: int) -> str:
    """Replace the process `old_pid`. Return the error, or "" on success."""
    started_at, was_killed = time.monotonic(), False
    try:
        # systemd would also restart the units that require tailscaled, such as k3s, and break their connections. If
        # there are none, a normal restart is better, because it also runs the owner's hooks.
        is_required = any(units for _, units in _show("RequiredBy", "RequisiteOf", "BoundBy"))
        # `try-restart` does not start a unit that the owner has just stopped.
        _systemctl("try-restart", "--no-block", f"--job-mode={'ignore-requirements' if is_required else 'fail'}")
        while (elapsed_s := time.monotonic() - started_at) < _RESTART_S:
            unit = read_unit()
            if unit.is_running and unit.pid != old_pid:
                return ""
            if unit.pid == old_pid and elapsed_s >= _EXIT_S and not was_killed:
                was_killed = True
                # The command fails if the process has exited in the meantime.
                with suppress(CannotCheck):
                    _systemctl("kill", "--signal=SIGKILL", "--kill-who=main")
            time.sleep(_POLL_S)
    except CannotCheck as error:
        return str(error)
    return f"{_UNIT} was not running again after {_RESTART_S:g} s"


def _show(*properties: str) -> list[tuple[str, str]]:
    lines = _systemctl("show", f"--property={','.join(properties)}").splitlines()
    return [(name, value) for name, _, value in (line.partition("=") for line in lines)]


def _systemctl(*arguments: str) -> str:
    command = ["systemctl", *arguments, _UNIT]
    try:
        result = subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            errors="replace",
            timeout=_SYSTEMCTL_TIMEOUT_S,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise CannotCheck(f"systemctl {arguments[0]} failed: {error}") from None
    if result.returncode:
        raise CannotCheck(f"systemctl {arguments[0]} failed: {result.stderr.strip()}")
    return result.stdout
