"""Names containers and user services, and has the advice that both the controller and the doctor give about them.

A *workload* is a container or a user service. Its *runtime* is Docker, Podman, or a user's systemd. Their names are
part of stored rules: "container:NAME", "container:USER/NAME", "user:USER/NAME.service" and "runtime:[USER/]RUNTIME".

A node's `Usage` also has "pod:NAMESPACE/NAME", "session:USER" for a user's logins, and the names of system units.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from enum import StrEnum
from shlex import quote
from typing import Final

from vagus_protocol.messages import RuntimeProblem, Workload

DOCKER, PODMAN, SYSTEMD = "docker", "podman", "systemd"
# The runtime of a service of Docker Swarm, which is named like a container.
SWARM: Final = "swarm"
SNAP_DOCKER_UNIT: Final = "snap.docker.dockerd"
WATCH_COMMAND: Final = "sudo vagus-agent setup --watch-containers"
# The files that show that a container runtime is installed.
RUNTIME_PROGRAMS: Final = {
    **dict.fromkeys(("/usr/bin/dockerd", "/usr/sbin/dockerd", "/usr/local/bin/dockerd", "/snap/bin/docker"), DOCKER),
    **dict.fromkeys(("/usr/bin/podman", "/usr/local/bin/podman"), PODMAN),
}
_KINDS: Final = {"container": "container", "pod": "pod", "user": "user service", "session": "session"}
_LOG_LINES: Final = 50
# The advice for a full disk has a command for at most this many runtimes.
_MAX_RUNTIMES: Final = 3
_ON_MANAGER: Final = "(on a manager, if this is a Swarm worker)"


class WorkloadState(StrEnum):
    """Sent as text, because later releases may add more values."""

    RUNNING = "running"
    # It runs, but has not passed its health check yet.
    STARTING = "starting"
    # It has exited, and its runtime is about to start it again.
    WAITING = "waiting"
    # Its owner has stopped or paused it, or it has finished.
    STOPPED = "stopped"
    UNHEALTHY = "unhealthy"
    RESTARTING = "restarting"
    # Its runtime cannot start it, or has given up.
    DEAD = "dead"
    # A user service starts again and again. Without the helper, a crash looks the same as a timer.
    REPEATING = "repeating"
    # Its runtime lists it, but cannot say anything about it.
    UNREADABLE = "unreadable"


class RuntimeCause(StrEnum):
    """Why a runtime's workloads are unknown. Sent as text."""

    PENDING = "pending"
    STOPPED = "stopped"
    HANGS = "hangs"
    NO_HELPER = "no-helper"
    NO_SOCKET = "no-socket"
    TOO_MANY = "too-many"
    ERROR = "error"


def workload_name(runtime: str, user: str, name: str) -> str:
    return _join("user" if runtime == SYSTEMD else "container", user, name)


def runtime_name(problem: RuntimeProblem) -> str:
    return _join("runtime", problem.user, problem.runtime)


def _join(kind: str, user: str, name: str) -> str:
    return f"{kind}:{user}/{name}" if user else f"{kind}:{name}"


def _split(subject: str) -> tuple[str, str, str]:
    kind, _, rest = subject.partition(":")
    user, _, name = rest.rpartition("/")
    return kind, user, name


def is_workload(subject: str) -> bool:
    kind, user, name = _split(subject)
    return bool(name) and (kind == "container" or (kind == "user" and bool(user)))


def may_run_in(problem: RuntimeProblem, subject: str) -> bool:
    return subject == workload_name(problem.runtime, problem.user, _split(subject)[2])


def needs_docker(subject: str) -> bool:
    """Return whether `subject` is root's Docker, or can be one of its containers."""
    kind, user, name = _split(subject)
    return not user and (kind == "container" or (kind, name) == ("runtime", DOCKER))


def is_blind_spot(problem: RuntimeProblem) -> bool:
    return problem.cause not in (RuntimeCause.PENDING, RuntimeCause.STOPPED, RuntimeCause.HANGS)


def label(subject: str) -> str:
    """Return a workload's or a runtime's name as it reads in a sentence. Return any other subject unchanged."""
    kind, user, name = _split(subject)
    owner = f" of {user}" if user else ""
    if kind == "runtime" and name:
        return ("the user service manager" if name == SYSTEMD else f"the container runtime {name.title()}") + owner
    return f"{'user service' if kind == 'user' else kind} {name}{owner}" if is_workload(subject) else subject


def kind_and_name(subject: str) -> tuple[str, str]:
    """Split the name of a row of `Usage`, as in ("pod", "media/jellyfin") or ("service", "cron.service")."""
    prefix, _, name = subject.partition(":")
    return (_KINDS[prefix], name) if name and prefix in _KINDS else ("service", subject)


def largest(figures: Mapping[str, Sequence[float | None]], limit: int) -> list[str]:
    """Return at most `limit` names: the first by each of their figures, then the second by each, and so on."""
    names = list(figures)
    rankings = [
        sorted(zip((-(value or 0) for value in column), names, strict=True))
        for column in zip(*figures.values(), strict=True)
    ]
    ranked = (name for place in zip(*rankings, strict=True) for value, name in place if value)
    return list(dict.fromkeys(ranked))[:limit]


def _systemctl(user: str) -> str:
    return f"sudo systemctl --user -M {quote(user + '@')}" if user else "sudo systemctl"


def _program(runtime: str, user: str) -> str:
    return f"sudo {f'-iu {quote(user)} ' if user else ''}{PODMAN if runtime == PODMAN else DOCKER}"


def _run(workload: Workload, arguments: str) -> str:
    _, user, name = _split(workload.name)
    return f"run `{_program(workload.runtime, user)} {arguments} {quote(name)}`"


def log_remedy(workload: Workload) -> str:
    if workload.runtime == SWARM:
        command = "ps --no-trunc" if workload.start_failed else f"logs --tail {_LOG_LINES}"
        return f"{_run(workload, f'service {command}')} {_ON_MANAGER} to see why"
    if workload.start_failed:
        return _run(workload, "inspect -f '{{.State.Error}}'") + " to see why it could not start"
    if workload.runtime != SYSTEMD:
        return f"{_run(workload, f'logs --tail {_LOG_LINES}')} to see why"
    unit = quote(_split(workload.name)[2])
    return f"run `sudo journalctl -n {_LOG_LINES} --no-pager _SYSTEMD_USER_UNIT={unit} + USER_UNIT={unit}` to see why"


def health_remedy(workload: Workload) -> str:
    if workload.runtime == SWARM:
        return log_remedy(workload)
    return _run(workload, "inspect -f '{{json .State.Health}}'") + " to see what its health check says"


def start_remedy(workload: Workload) -> str:
    kind, user, name = _split(workload.name)
    if kind == "user":
        return f"run `{_systemctl(user)} start {quote(name)}`"
    if workload.runtime == SWARM:
        return _run(workload, "service update --detach --force")
    if workload.runtime != PODMAN:
        return _run(workload, "start") if workload.runtime else "start Docker or Podman, or create the container again"
    # Podman has no daemon. A user's systemd, which runs that user's containers, also ends at logout unless it lingers.
    linger = f"sudo loginctl enable-linger {quote(user)} && " if user else ""
    return (
        f"{_run(workload, 'start')}. To start it at boot, give it the restart policy always, and run "
        f"`{linger}{_systemctl(user)} enable podman-restart`"
    )


def revive_remedy(workload: Workload) -> str:
    remedy = f"{log_remedy(workload)}, and then {start_remedy(workload)}"
    if workload.runtime != DOCKER:
        return remedy
    # `docker stop` changes nothing about a container that is down.
    return f"{remedy}. If it should stay off, remove it or its restart policy"


def inspect_remedy(workload: Workload) -> str:
    return _run(workload, "inspect -f '{{.State.Status}}'") + " to see why, and then remove it or create it again"


def hang_remedy(problem: RuntimeProblem) -> str:
    if problem.runtime == SYSTEMD:
        return "check the load and the disks, and reboot if it stays stuck"
    unit = quote(problem.unit or problem.runtime)
    return f"run `{_systemctl(problem.user)} restart {unit}`, which may restart its containers"


def space_remedy(
    mount: str, mounts: Collection[str], listed: Iterable[Workload], problems: Iterable[RuntimeProblem]
) -> str:
    """Return how to see the space that containers take on a disk, or "" if it holds none by default.

    `mounts` are all of the node's disks.
    """
    owners = [(each.runtime, _split(each.name)[1]) for each in listed]
    owners += [(each.runtime, each.user) for each in problems if each.cause != RuntimeCause.PENDING]
    runtimes = {(PODMAN if runtime == PODMAN else DOCKER, user) for runtime, user in owners if runtime != SYSTEMD}
    here = [(runtime, user) for runtime, user in sorted(runtimes) if mount == _storage_disk(runtime, user, mounts)]
    if not here:
        return ""
    commands = (f"`{_program(runtime, user)} system df`" for runtime, user in here[:_MAX_RUNTIMES])
    logs = f"sudo find {quote(mount)} -xdev -name '*-json.log' -exec du -h {{}} + | sort -h | tail"
    has_docker = any(runtime == DOCKER for runtime, _ in here)
    return f"For the containers' images and volumes, run {' and '.join(commands)}" + (
        f", and for their logs `{logs}`" if has_docker else ""
    )


def _storage_disk(runtime: str, user: str, mounts: Collection[str]) -> str:
    folder = f"/home/{user}/" if user else "/var/lib/docker/" if runtime == DOCKER else "/var/lib/containers/"
    return max((mount for mount in mounts if folder.startswith(mount.rstrip("/") + "/")), key=len, default="")


def explain_blind_spot(problem: RuntimeProblem) -> tuple[str, str]:
    """Return why the agent cannot watch a runtime, and the remedy."""
    match problem.cause:
        case RuntimeCause.NO_HELPER:
            return "the read-only helper is turned off", f"run `{WATCH_COMMAND}`"
        case RuntimeCause.NO_SOCKET if problem.runtime == PODMAN:
            return "its API socket is turned off", f"run `{_systemctl(problem.user)} enable --now podman.socket`"
        case RuntimeCause.NO_SOCKET:
            return "it does not listen on its default socket", "add that socket to the `hosts` of dockerd"
        case RuntimeCause.TOO_MANY:
            return "a report has no room for everything that it runs", "remove what you do not need"
    return "the query fails", "run `sudo journalctl -n 20 --no-pager -t vagus-workloads -t vagus-agent` to see why"
