"""Inspects and restarts tailscaled's systemd unit."""

from __future__ import annotations

import re
import subprocess
import time
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from vagus_agent.repair.root.errors import CannotCheck
from vagus_protocol.units import TAILSCALED

_SYSTEMCTL_TIMEOUT_S: Final = 20.0
# Seconds that the old process gets to exit. systemd itself would wait 90 s for one that ignores SIGTERM.
_EXIT_S: Final = 10.0
# Seconds until the new process must be ready, counted from the start of the restart.
_RESTART_S: Final = 90.0
_POLL_S: Final = 0.5
_PROXY_VARIABLE: Final = re.compile(r"^[^#\n]*\b(https?|all)_proxy=[\"']?[^\s\"']", re.IGNORECASE | re.MULTILINE)


class TailscaledUnit(NamedTuple):
    """`is_running` is False if the unit is stopped, masked or missing, or if systemd is about to change its state.

    `has_crashed` is True if tailscaled has ended by itself, and systemd does not start it again.
    """

    is_running: bool
    pid: int
    has_crashed: bool = False

    def command(self) -> list[str]:
        """Return the command line of the unit's main process, or the configured one after a crash. Raises OSError."""
        if self.has_crashed:
            return dict(_show("ExecStart")).get("ExecStart", "").partition("argv[]=")[2].partition(" ; ")[0].split()
        return Path(f"/proc/{self.pid}/cmdline").read_text(errors="surrogateescape").split("\0")


def read_unit() -> TailscaledUnit:
    values = dict(_show("LoadState", "ActiveState", "MainPID", "Job"))
    pid = int(values.get("MainPID") or 0)
    is_settled = values.get("LoadState") == "loaded" and values.get("Job", "") in ("", "0")
    state = values.get("ActiveState") if is_settled else ""
    return TailscaledUnit(state == "active" and pid > 0, pid, state == "failed" and not _was_stopped())


def _was_stopped() -> bool:
    """Return whether the owner has stopped or disabled the failed unit.

    A stop also ends in "failed" if tailscaled has to be killed, or exits with an error. The unit then leaves the active
    state before its process ends. In a crash, the process ends first.
    """
    moments = [f"{name}TimestampMonotonic" for name in ("ExecMainStart", "ActiveExit", "ExecMainExit")]
    values = dict(_show("Result", "UnitFileState", *moments))
    started, deactivated, exited = (int(values.get(name) or 0) for name in moments)
    is_unwanted = values.get("UnitFileState") == "disabled"
    return is_unwanted or values.get("Result") == "timeout" or started < deactivated < exited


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
    """Replace the process `old_pid`, or start the crashed unit if that is 0. Return the error, or "" on success."""
    started_at, was_killed = time.monotonic(), False
    try:
        if old_pid:
            _queue_restart()
        else:
            # systemd refuses even a manual start while the unit's start limit applies.
            _systemctl("reset-failed")
            _systemctl("start", "--no-block", "--job-mode=fail")
        while (elapsed_s := time.monotonic() - started_at) < _RESTART_S:
            unit = read_unit()
            if unit.is_running and unit.pid != old_pid:
                return ""
            if old_pid and unit.pid == old_pid and elapsed_s >= _EXIT_S and not was_killed:
                was_killed = True
                # The command fails if the process has exited in the meantime.
                with suppress(CannotCheck):
                    _systemctl("kill", "--signal=SIGKILL", "--kill-who=main")
            time.sleep(_POLL_S)
    except CannotCheck as error:
        return str(error)
    return f"{TAILSCALED} was not running again after {_RESTART_S:g} s"


def _queue_restart() -> None:
    # systemd would also restart the units that require tailscaled, such as k3s, and break their connections. If there
    # are none, a normal restart is better, because it also runs the owner's hooks.
    is_required = any(units for _, units in _show("RequiredBy", "RequisiteOf", "BoundBy"))
    # `try-restart` does not start a unit that the owner has just stopped.
    _systemctl("try-restart", "--no-block", f"--job-mode={'ignore-requirements' if is_required else 'fail'}")


def _show(*properties: str) -> list[tuple[str, str]]:
    lines = _systemctl("show", f"--property={','.join(properties)}").splitlines()
    return [(name, value) for name, _, value in (line.partition("=") for line in lines)]


def _systemctl(*arguments: str) -> str:
    command = ["systemctl", *arguments, TAILSCALED]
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
