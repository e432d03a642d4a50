"""The program of vagus-workloads@.service. It lists the names and states of one runtime's workloads.

It reads one line, such as "podman 1000", becomes that user, and prints a `query.RuntimeAnswer`. It makes only fixed,
read-only requests. Environments, labels, arguments and the runtime's error messages may hold secrets, so it never
passes them on, except for the name of a Swarm service. It imports as little as possible,
because it starts for every query.
"""

from __future__ import annotations

import json
import os
import re
import socket
import sys
import time
from contextlib import closing
from http.client import HTTPConnection, HTTPException

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

# Seconds without an answer after which a runtime hangs.
_TIMEOUT_S = 20.0
_MAX_WORKLOADS = 300
_MAX_RESPONSE_BYTES = 8 << 20
# Each runtime's socket below /run or /run/user/UID, and the prefix of its API.
_APIS = {"docker": ("docker.sock", ""), "podman": ("podman/podman.sock", "/v4.0.0/libpod")}
# From this major version on, Podman says whether a user has stopped a container.
_PODMAN_SHOWS_STOPS = 5
_PROPERTIES = "Id,ActiveState,SubState,NRestarts,Result,ExecMainCode,FragmentPath,UnitFileState,TriggeredBy"
# The units that packages, snaps and a desktop's autostart install, and those with which a desktop launches programs.
_STOCK_UNIT = re.compile(r"/(usr/)?(lib|share)/|.*/(snap\.|app-|dbus-)[^/]*$|.*/generator\.late/|$")
_SHARED_UNITS = ("/etc/systemd/user", "/usr/lib/systemd/user")
# What reading an unexpected response can raise.
_MALFORMED = (HTTPException, ValueError, LookupError, TypeError, AttributeError, RecursionError)
_SWARM_SERVICE = "com.docker.swarm.service.name"
# The exit codes of a container that has finished, or that SIGKILL or SIGTERM has stopped.
_STOP_CODES = (0, 137, 143)
# Swarm is expected to replace a failed task within this many seconds.
_SWARM_RETRY_S = 300
# A health check's default interval and timeout, in nanoseconds, and its default number of retries.
_HEALTH_NS, _HEALTH_RETRIES = 30e9, 3


def container_state(details: dict[str, Any], runtime: str = "docker") -> str:
    """Return the `WorkloadState` of an inspected container.

    The exit code does not show a crash, because `docker stop` can lead to any code. But a runtime leaves a container
    with a restart policy alone only if the owner has stopped it, its start has failed, or its retries are used up.
    """
    state, policy = details["State"], details["HostConfig"].get("RestartPolicy") or {}
    if state["Status"] == "running":
        health = (state.get("Health") or {}).get("Status")
        return str(health) if health in ("starting", "unhealthy") else "running"
    if state["Status"] == "restarting":
        return "waiting"
    if policy.get("Name", "") in ("", "no") or state["Status"] == "paused" or state.get("StoppedByUser"):
        return "stopped"
    if policy["Name"] == "on-failure":
        has_died = state["ExitCode"] != 0 and 0 < policy.get("MaximumRetryCount", 0) <= details["RestartCount"]
    else:
        # Podman has no daemon, so it may not have recorded the end of a container that a reboot has killed.
        has_died = runtime == "podman" and _timestamp(state["StartedAt"]) > _timestamp(state["FinishedAt"])
    return "dead" if has_died or state.get("Error") else "stopped"


def _has_run(state: dict[str, Any]) -> bool:
    return not state["StartedAt"].startswith("0001")


def _timestamp(text: str) -> float:
    from datetime import datetime

    return 0.0 if text.startswith("0001") else datetime.fromisoformat(text).timestamp()


def _start_limit_s(details: dict[str, Any], runtime: str) -> float | None:
    """Return how long the container's health check can take to reach a result, or None if it never runs."""
    check = details["Config"].get("Healthcheck") or {}
    if runtime == "podman" and not check.get("Interval"):
        return None
    attempt_ns = (check.get("Interval") or _HEALTH_NS) + (check.get("Timeout") or _HEALTH_NS)
    return float((check.get("StartPeriod") or 0) + ((check.get("Retries") or _HEALTH_RETRIES) + 1) * attempt_ns) / 1e9


def _was_failing(state: dict[str, Any]) -> bool:
    """Return whether the last health checks before the container's start failed. A stop alone can fail one."""
    log = (state.get("Health") or {}).get("Log") or ()
    codes = [each["ExitCode"] for each in log if _timestamp(each["Start"]) < _timestamp(state["StartedAt"])]
    return len(codes) >= 2 and all(codes[-2:])


def read_container(details: dict[str, Any], runtime: str) -> dict[str, Any]:
    """Return the fields of a `WorkloadReading`, except for the name and the ID."""
    state, policy = details["State"], details["HostConfig"].get("RestartPolicy") or {}
    is_permanent = policy.get("Name") in ("always", "unless-stopped")
    reading = {"state": container_state(details, runtime), "restarts": details["RestartCount"]}
    reading["is_permanent"] = is_permanent
    if _was_failing(state):
        reading["was_failing"] = True
    if reading["state"] == "dead" and state.get("Error"):
        reading["start_failed"] = True
    if reading["state"] in ("starting", "unhealthy"):
        reading["start_limit_s"] = _start_limit_s(details, runtime)
    elif reading["state"] in ("stopped", "dead") and is_permanent and state["Status"] != "paused":
        reading["is_guess"] = _has_run(state) and not state.get("StoppedByUser")
    return reading


def _has_crashed(state: dict[str, Any]) -> bool:
    """Return whether a Swarm task has ended because of a fault. An update ends tasks too."""
    if state["Status"] == "running":
        return False
    was_unhealthy = (state.get("Health") or {}).get("FailingStreak")
    return bool(state["ExitCode"] not in _STOP_CODES or state.get("OOMKilled") or state.get("Error") or was_unhealthy)


def read_swarm_service(tasks: list[dict[str, Any]], *, runs_nowhere: bool, now: float) -> dict[str, Any]:
    """Return one reading, without its name, for a service's inspected containers on this node.

    Each attempt is a new container, and Swarm keeps only the last few. So the time of the latest crashed one stands in
    for the restart counter.
    """
    tasks = sorted(tasks, key=lambda task: _timestamp(task["Created"]), reverse=True)
    crashed = [task for task in tasks if _has_crashed(task["State"])]
    restarts = int(_timestamp(crashed[0]["Created"])) if crashed else 0
    reading = {"state": "stopped", "restarts": restarts, "is_swarm": True, "is_permanent": False}
    if running := [task for task in tasks if task["State"]["Status"] == "running"]:
        order = ("unhealthy", "starting", "running")
        worst = min(running, key=lambda task: order.index(container_state(task)))
        reading |= {"state": container_state(worst), "start_limit_s": _start_limit_s(worst, "docker")}
        return reading | {"id": worst["Id"], "other_ids": [task["Id"] for task in running if task is not worst]}
    # Swarm creates the next attempt at once, and starts it after the restart delay.
    ended = [task for task in tasks if _has_run(task["State"]) or task in crashed]
    if crashed and crashed[0] is ended[0]:
        is_recent = now - max(_timestamp(crashed[0]["State"]["FinishedAt"]), restarts) < _SWARM_RETRY_S
        reading["state"] = "waiting" if is_recent else "dead" if runs_nowhere else "stopped"
        reading["start_failed"] = bool(crashed[0]["State"].get("Error"))
    return reading


def service_state(unit: dict[str, str]) -> str:
    if unit["SubState"].startswith("auto-restart"):
        return "waiting"
    if unit["ActiveState"] == "failed" and not _is_stock(unit):
        return "dead"
    return {"active": "running", "reloading": "running", "activating": "starting"}.get(unit["ActiveState"], "stopped")


def _is_stock(unit: dict[str, str]) -> bool:
    """Return whether the user has neither written the service, nor enabled it or its timer.

    The services of a stock desktop fail on healthy machines, for example without a screen or a sound card.
    """
    if not _STOCK_UNIT.match(unit["FragmentPath"]):
        return False
    enabled = {name for name in unit.get("TriggeredBy", "").split() if name.endswith(".timer")}
    if unit.get("UnitFileState") == "enabled":
        enabled.add(unit["Id"])
    return not enabled or enabled <= _enabled_for_all_users()


def _enabled_for_all_users() -> set[str]:
    paths = (f"{folder}/{name}" for top in _SHARED_UNITS for folder, _, names in os.walk(top) for name in names)
    links = [path for path in paths if os.path.islink(path)]
    return {os.path.basename(path) for path in (*links, *map(os.readlink, links))}


def _get(path: str, target: str) -> tuple[str, Any]:
    """Return Podman's API version, if any, and the JSON of a response. The JSON is None for a removed container."""
    with closing(HTTPConnection("localhost")) as connection:
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.settimeout(_TIMEOUT_S)
        connection.sock.connect(path)
        connection.request("GET", target)
        with connection.getresponse() as response:
            if response.status not in (200, 404):
                raise ValueError(f"HTTP status {response.status}")
            body = json.loads(response.read(_MAX_RESPONSE_BYTES)) if response.status == 200 else None
            return response.getheader("Libpod-Api-Version", ""), body


def _list_containers(runtime: str, directory: str) -> dict[str, object]:
    file, prefix = _APIS[runtime]
    path = f"{directory}/{file}"
    api_version, listed = _get(path, f"{prefix}/containers/json?all=true")
    version = re.match(r"\d+", api_version)
    # Kubernetes replaces its own containers, and a pod's infra container runs nothing.
    listed = [each for each in listed if not each.get("IsInfra") and "".join(each["Names"] or ())[:5] != "/k8s_"]
    found: list[dict[str, object]] = []
    tasks: dict[str, list[dict[str, Any]]] = {}
    has_hung = False
    for entry in sorted(listed, key=lambda each: each["State"] in ("exited", "created"))[:_MAX_WORKLOADS]:
        container_id = bytes.fromhex(entry["Id"]).hex()
        # A linked container also has names such as "/web/db".
        name = min(entry["Names"] or [container_id[:12]], key=lambda each: each.count("/")).lstrip("/")[:200]
        try:
            if not (details := _get(path, f"{prefix}/containers/{container_id}/json")[1]):
                continue
            reading = read_container(details, runtime)
        except (TimeoutError, *_MALFORMED) as error:
            # One container can be damaged or stuck. If a second one does not answer, the runtime hangs.
            if has_hung and isinstance(error, TimeoutError):
                raise
            has_hung |= isinstance(error, TimeoutError)
            found.append({"name": name, "id": container_id, "state": "unreadable"})
            continue
        if service := (entry.get("Labels") or {}).get(_SWARM_SERVICE):
            tasks.setdefault(service[:200], []).append(details)
        else:
            found.append({"name": name, "id": container_id, **reading})
    idle = _idle_swarm_services(path) if tasks else set()
    for name, own in tasks.items():
        found.append({"name": name, **read_swarm_service(own, runs_nowhere=name in idle, now=time.time())})
    return _limited(found, len(listed)) | {"shows_stops": bool(version and int(version[0]) >= _PODMAN_SHOWS_STOPS)}


def _limited(found: list[dict[str, object]], total: int) -> dict[str, object]:
    return {"workloads": found[:_MAX_WORKLOADS], "cause": "too-many" if total > _MAX_WORKLOADS else ""}


def _idle_swarm_services(path: str) -> set[str]:
    """Return the services that should have a task, but have none on any node. Only a Swarm manager knows them."""
    try:
        counts = {each["Spec"]["Name"]: each["ServiceStatus"] for each in _get(path, "/services?status=true")[1]}
        return {name for name, tasks in counts.items() if tasks["DesiredTasks"] and not tasks["RunningTasks"]}
    except (TimeoutError, *_MALFORMED):
        return set()


def _list_services(directory: str) -> dict[str, object]:
    import subprocess

    command = ["systemctl", "--user", "show", f"--property={_PROPERTIES}", "*.service"]
    environment = {"PATH": "/usr/bin:/bin", "XDG_RUNTIME_DIR": directory}
    try:
        output = subprocess.check_output(command, env=environment, stdin=subprocess.DEVNULL, timeout=_TIMEOUT_S)
    except subprocess.TimeoutExpired:
        raise TimeoutError from None
    except subprocess.CalledProcessError as error:
        raise ValueError(f"systemctl exited with status {error.returncode}") from None
    found = parse_services(output.decode(errors="replace"))
    return _limited(found, len(found))


def parse_services(output: str) -> list[dict[str, object]]:
    found: list[dict[str, object]] = []
    for block in filter(str.strip, output.split("\n\n")):
        unit = dict(line.split("=", 1) for line in block.splitlines())
        if (state := service_state(unit)) != "stopped":
            # Such a service uses `Restart=always` in place of a timer.
            is_job = (state, unit["Result"], unit["ExecMainCode"]) == ("waiting", "success", str(os.CLD_EXITED))
            found.append({"name": unit["Id"], "state": state, "restarts": int(unit["NRestarts"]), "is_job": is_job})
    return found


def answer(runtime: str, directory: str) -> dict[str, object]:
    """Ask the runtime whose sockets are in `directory`."""
    try:
        return _list_services(directory) if runtime == "systemd" else _list_containers(runtime, directory)
    # A hung daemon's queue of connections fills up, and connecting then fails at once.
    except (TimeoutError, BlockingIOError):
        return {"cause": "hangs"}
    except (FileNotFoundError, ConnectionRefusedError):
        return {"cause": "no-socket"}
    except (OSError, *_MALFORMED) as error:
        # An HTTPException can quote the response.
        detail = "invalid response" if isinstance(error, HTTPException) else error
        sys.stderr.write(f"cannot query {runtime} in {directory}: {type(error).__name__}: {detail}\n")
        return {"cause": "error"}


def main() -> None:
    request = re.fullmatch(rb"(docker|podman|systemd) (0|[1-9][0-9]{0,9})\n", sys.stdin.buffer.readline(32))
    if request is None:
        sys.exit('expected a runtime and a user ID, such as "docker 0"')
    runtime, uid = request[1].decode(), int(request[2])
    directory = f"/run/user/{uid}" if uid or runtime == "systemd" else "/run"
    if uid:
        # Users control their own sockets, and could link them to those of root.
        try:
            os.setgroups([])
            os.setgid(os.stat(directory).st_gid)
            os.setuid(uid)
        except OSError as error:
            sys.exit(f"cannot act as user {uid}: {error}. Run `sudo loginctl enable-linger {uid}`")
    sys.stdout.write(json.dumps(answer(runtime, directory)) + "\n")


if __name__ == "__main__":
    main()
