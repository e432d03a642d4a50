"""The program of vagus-repair@.service. It runs as root, and answers one request on its standard input and output.

It trusts nothing from the agent. The settings, the attempts and all evidence come from sources that only root controls.
"""

from __future__ import annotations

import asyncio
import select
import stat
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from vagus_agent.base.settings.loader import ConfigError, load
from vagus_agent.config import Config, TailscaleConfig
from vagus_agent.overlay import localapi
from vagus_agent.overlay.gaps import read_gaps
from vagus_agent.repair.attempts import GAP_S
from vagus_agent.repair.decision import (
    DaemonFacts,
    RestartRefusal,
    TrafficSample,
    check_crashed,
    check_daemon,
    check_lost_setup,
    check_network,
)
from vagus_agent.repair.request import RepairAnswer, RepairRequest
from vagus_agent.repair.root import line, state_file, traffic, unit
from vagus_agent.repair.root.attempts_file import AttemptsFile
from vagus_agent.repair.root.errors import CannotCheck
from vagus_protocol.messages import RestartOutcome
from vagus_protocol.tailscale_gaps import justify_restart
from vagus_runtime import threads

# Seconds to wait for the request, so that silent clients cannot occupy the socket.
_REQUEST_TIMEOUT_S: Final = 5.0
_MAX_REQUEST_BYTES: Final = 16
_MAX_DETAIL: Final = 1024


def main(arguments: Sequence[str]) -> int:
    """`arguments` are the settings file and the state directory."""
    settings, state_dir = map(Path, arguments)
    request = _read_request()
    if request is None:
        reply = RepairAnswer(RestartOutcome.UNCHECKED, f"the request must be one of: {', '.join(RepairRequest)}")
    else:
        reply = answer(request, settings, AttemptsFile(state_dir))
    if request is RepairRequest.RESTART:
        sys.stderr.write(f"request to restart tailscaled: {reply.outcome} {reply.detail}".rstrip() + "\n")
    # The agent may have stopped in the meantime.
    with suppress(OSError), open(sys.stdout.fileno(), "wb", closefd=False) as output:
        output.write(msgspec.json.encode(reply))
    return 0


def _read_request() -> RepairRequest | None:
    with suppress(OSError, ValueError), open(sys.stdin.fileno(), "rb", buffering=0, closefd=False) as source:
        if select.select([source], [], [], _REQUEST_TIMEOUT_S)[0]:
            return RepairRequest(source.read(_MAX_REQUEST_BYTES).decode().strip())
    return None


def answer(request: RepairRequest, settings: Path, attempts_file: AttemptsFile) -> RepairAnswer:
    left = 0
    try:
        allowed = _read_permission(settings)
        if allowed is None:
            return RepairAnswer(RestartOutcome.NOT_ALLOWED)
        attempts = attempts_file.read()
        left = attempts.left
        # Only a real restart is refused during the gap. A forecast of that refusal would look like giving up.
        if not left or (request is RepairRequest.RESTART and not attempts.allows_another):
            return _limit_reached(left)
        if request is RepairRequest.STATUS:
            return RepairAnswer(attempts_left=left)
        pid = unit.read_unit().pid
        if refusal := asyncio.run(_find_refusal(allowed, pid)):
            return RepairAnswer(refusal.outcome, refusal.detail[:_MAX_DETAIL], left)
        if request is RepairRequest.CHECK:
            return RepairAnswer(attempts_left=left)
        # The attempt is on disk before the restart, so that a crash or a power cut cannot hide it.
        if not attempts_file.spend():
            return _limit_reached(attempts_file.read().left)
    except (CannotCheck, ConfigError, OSError, ValueError) as error:
        return RepairAnswer(RestartOutcome.UNCHECKED, str(error)[:_MAX_DETAIL], left)
    failure = unit.restart(pid)
    return RepairAnswer(RestartOutcome.FAILED if failure else RestartOutcome.RESTARTED, failure[:_MAX_DETAIL], left - 1)


def _limit_reached(left: int) -> RepairAnswer:
    detail = f"the last attempt was less than {GAP_S:g} s ago" if left else ""
    return RepairAnswer(RestartOutcome.LIMIT_REACHED, detail, left)


def _read_permission(settings: Path) -> Config | None:
    """Return the settings, or None if the owner has not allowed restarts."""
    config = load(settings)
    if config.tailscale is None or not config.tailscale.repair:
        return None
    for path in (settings, settings.parent):
        info = path.stat()
        if info.st_uid != 0 or info.st_mode & (stat.S_IWGRP | stat.S_IWOTH):
            raise CannotCheck(f"{path} must belong to root, and be writable only by root")
    return config


async def _find_refusal(config: Config, pid: int) -> RestartRefusal | None:
    tailscale = config.tailscale
    assert tailscale is not None
    interface = next(path.interface for path in config.paths if path.name == tailscale.path)
    daemon, received_before = await _inspect(tailscale, pid)
    if refusal := check_daemon(daemon):
        return refusal
    assert daemon.login is not None
    if unit.uses_proxy():
        raise CannotCheck("tailscaled uses a proxy, through which vagus cannot test the coordination server")
    line_error = await line.reach_coordination_server(daemon.login.control_url)
    if daemon.has_crashed:
        current, _ = await _inspect(tailscale, pid)
        return check_daemon(current) or check_crashed(line_error)
    if daemon.backend_state is not None and justify_restart(await read_gaps(config)):
        has_sessions = daemon.login.has_own_servers and unit.has_children(pid)
        daemon, _ = await _inspect(tailscale, pid)
        return check_daemon(daemon) or check_lost_setup(line_error, has_sessions=has_sessions)
    # The traffic is sampled last, because a tailscaled that has just recovered must not be restarted.
    sample = await threads.run("traffic", lambda: traffic.sample(interface, traffic.read_routes()))
    # Inspect tailscaled again, because the owner may have acted in the meantime.
    daemon, received = await _inspect(tailscale, pid)
    if received != received_before:
        sample = TrafficSample(from_devices=True)
    return check_daemon(daemon) or check_network(daemon, sample, line_error)


async def _inspect(tailscale: TailscaleConfig, pid: int) -> tuple[DaemonFacts, int]:
    """Return the facts about the process `pid`, and the bytes that its LocalAPI says it has received from devices."""
    activity = await localapi.read_activity(tailscale)
    current = unit.read_unit()
    if not (current.is_running or current.has_crashed):
        return DaemonFacts(is_unit_running=False), 0
    if current.pid != pid:
        raise CannotCheck("tailscaled has just ended or been restarted")
    facts = DaemonFacts(
        is_unit_running=current.is_running,
        has_crashed=current.has_crashed,
        login=state_file.read_login(state_file.find_state_file(current.command(), tailscale.socket)),
        backend_state=activity.state if activity else None,
        is_key_expired=activity is not None and activity.is_key_expired,
        has_routes=bool(traffic.read_routes()),
    )
    return facts, activity.received_bytes if activity else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
