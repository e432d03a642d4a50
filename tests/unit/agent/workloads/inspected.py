"""Containers and user services as Docker 26, Podman 5.4 and systemd describe them to the helper."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

NEVER = "0001-01-01T00:00:00Z"
STARTED, ENDED = "2026-01-01T00:00:00.123456789Z", "2026-01-01T03:00:00.5+01:00"


def details(status: str, policy: str = "always", *, retries: int = 0, restarts: int = 0, **state: Any) -> dict:
    return {
        "Name": "/web",
        "State": {"Status": status, "ExitCode": 137, "StartedAt": STARTED, "FinishedAt": ENDED, **state},
        "HostConfig": {"RestartPolicy": {"Name": policy, "MaximumRetryCount": retries}},
        "RestartCount": restarts,
        "Config": {"Env": ["KEY=secret"], "Labels": {"key": "secret"}, "Cmd": ["secret"]},
    }


def checked(health: str, **check: int) -> dict:
    """Return a running container with a health check, whose settings are in seconds."""
    container = details("running", Health={"Status": health})
    container["Config"]["Healthcheck"] = {name: seconds * 10**9 for name, seconds in check.items()}
    return container


def restarted_after(health: str, *exit_codes: int) -> dict:
    """Return a container with Docker's default timers, whose checks before its last start had these results."""
    container = checked(health)
    earlier = [{"Start": "2025-12-31T23:59:00.123456789Z", "ExitCode": code} for code in exit_codes]
    container["State"]["Health"]["Log"] = [*earlier, {"Start": "2026-01-01T00:00:30Z", "ExitCode": health != "healthy"}]
    return container


def task(created: float, exit_code: int | None = None) -> dict:
    """Return a container of a Swarm service, which runs unless it has an exit code."""
    time = datetime.fromtimestamp(created, UTC).isoformat()
    status = "running" if exit_code is None else "exited"
    container = details(status, "no", ExitCode=exit_code or 0, StartedAt=time, FinishedAt=time)
    return container | {"Id": f"{round(created):064x}", "Created": time}


def unit(name: str, state: str, folder: str = "/home/pi/.config/systemd/user", **more: str) -> str:
    """Return the output of `systemctl show` for a service that has never restarted."""
    values = {"Id": name, "ActiveState": state, "SubState": state, "NRestarts": "0", "Result": "exit-code"}
    values |= {"ExecMainCode": "1", "FragmentPath": f"{folder}/{name}", **more}
    return "".join(f"{key}={value}\n" for key, value in values.items()) + "\n"
