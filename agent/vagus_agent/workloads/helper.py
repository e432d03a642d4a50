"""The program of vagus-workloads@.service. It lists the names and states of one runtime's workloads.

It reads one line, such as "podman 1000", becomes that user, and prints a `query.RuntimeAnswer`. It makes only fixed,
read-only requests. Environments, labels, arguments and the runtime's error messages may hold secrets, so it never
passes them on. It imports as little as possible, because it starts for every query.
"""

from __future__ import annotations

import json
import os
import re
import socket
import sys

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
_PROPERTIES = "Id,ActiveState,SubState,NRestarts,Result,ExecMainCode,FragmentPath"


def container_state(details: dict[str, Any], *, shows_stops: bool) -> str:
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
        # Podman has no daemon, so a container can stay down after a reboot. The year 1 means that it has never run.
        has_died = shows_stops and not state["StartedAt"].startswith("0001")
    return "dead" if has_died or state.get("Error") else "stopped"


def service_state(unit: dict[str, str]) -> str:
    if unit["SubState"].startswith("auto-restart"):
        return "waiting"
    # The services of a stock desktop fail on healthy machines, for example without a screen or a sound card.
    is_stock = unit["FragmentPath"].startswith(("/usr/lib/", "/lib/"))
    if unit["ActiveState"] == "failed" and int(unit["NRestarts"]) and not is_stock:
        return "dead"
    return {"active": "running", "reloading": "running", "activating": "starting"}.get(unit["ActiveState"], "stopped")


def _get(path: str, target: str) -> tuple[bytes, Any]:
    """Return the headers and the JSON of a response. The JSON is None for a container that has just been removed."""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(_TIMEOUT_S)
        connection.connect(path)
        connection.sendall(f"GET {target} HTTP/1.0\r\nHost: localhost\r\n\r\n".encode())
        with connection.makefile("rb") as stream:
            head, _, body = stream.read(_MAX_RESPONSE_BYTES).partition(b"\r\n\r\n")
    if (status := int(head[9:12])) not in (200, 404):
        raise ValueError(f"HTTP status {status}")
    return head, json.loads(body) if status == 200 else None


def _list_containers(runtime: str, directory: str) -> list[dict[str, object]]:
    file, prefix = _APIS[runtime]
    head, listed = _get(f"{directory}/{file}", f"{prefix}/containers/json?all=true")
    version = re.search(rb"(?i)\nLibpod-Api-Version: (\d+)", head)
    shows_stops = version is not None and int(version[1]) >= _PODMAN_SHOWS_STOPS
    # Kubernetes replaces its own containers, and a pod's infra container runs nothing.
    listed = [each for each in listed if not each.get("IsInfra") and "".join(each["Names"] or ())[:5] != "/k8s_"]
    found = []
    for entry in sorted(listed, key=lambda each: each["State"] in ("exited", "created"))[: _MAX_WORKLOADS + 1]:
        container_id = bytes.fromhex(entry["Id"]).hex()
        if details := _get(f"{directory}/{file}", f"{prefix}/containers/{container_id}/json")[1]:
            name, state = details["Name"].lstrip("/"), container_state(details, shows_stops=shows_stops)
            found.append({"name": name[:200], "id": container_id, "state": state, "restarts": details["RestartCount"]})
    return found


def _list_services(directory: str) -> list[dict[str, object]]:
    import subprocess

    command = ["systemctl", "--user", "show", f"--property={_PROPERTIES}", "*.service"]
    environment = {"PATH": "/usr/bin:/bin", "XDG_RUNTIME_DIR": directory}
    try:
        output = subprocess.check_output(command, env=environment, stdin=subprocess.DEVNULL, timeout=_TIMEOUT_S)
    except subprocess.TimeoutExpired:
        raise TimeoutError from None
    except subprocess.CalledProcessError as error:
        raise ValueError(f"systemctl exited with status {error.returncode}") from None
    return parse_services(output.decode(errors="replace"))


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
        found = _list_services(directory) if runtime == "systemd" else _list_containers(runtime, directory)
    # A hung daemon's queue of connections fills up, and connecting then fails at once.
    except (TimeoutError, BlockingIOError):
        return {"cause": "hangs"}
    except (FileNotFoundError, ConnectionRefusedError):
        return {"cause": "no-socket"}
    except (OSError, ValueError, LookupError, TypeError, AttributeError, RecursionError) as error:
        sys.stderr.write(f"cannot query {runtime} in {directory}: {type(error).__name__}: {error}\n")
        return {"cause": "error"}
    return {"workloads": found[:_MAX_WORKLOADS], "cause": "too-many" if len(found) > _MAX_WORKLOADS else ""}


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
