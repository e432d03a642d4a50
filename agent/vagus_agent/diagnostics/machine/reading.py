"""Collects the facts for the checks of the machine. Every step has a timeout."""

from __future__ import annotations

import asyncio
import ctypes
import subprocess
import sys
from contextlib import suppress
from functools import partial
from typing import Final

import msgspec

from vagus_agent.collectors.dns import DnsProbe
from vagus_agent.config import Config
from vagus_agent.diagnostics import status
from vagus_agent.diagnostics.model import MachineFacts, MachineState
from vagus_protocol.schemas import prepared
from vagus_runtime import threads

# Seconds for the child process. Each hung mount takes one second, and a systemd that does not answer takes ten.
# A Pi Zero needs about 15 s to start the process.
_PROBE_TIMEOUT_S: Final = 60.0
# Seconds for a DNS lookup. The C library waits five seconds for each name server, so this lets two of them fail.
_DNS_TIMEOUT_S: Final = 12.0
# The result of adjtimex(2) while no program keeps the clock in sync, and more bytes than its `struct timex` needs.
_TIME_ERROR: Final = 5
_TIMEX_BYTES: Final = 512


async def read(config: Config) -> MachineFacts:
    agent, own, dns_works = await asyncio.gather(
        threads.run("status", partial(status.query, config)), _run_probe(config), _check_dns(config)
    )
    return MachineFacts(
        own=own,
        agent=agent.health if agent is not None else None,
        stalling_disks=agent.stalling_disks if agent is not None else {},
        dns_works=dns_works,
        is_clock_synchronized=ctypes.CDLL(None).adjtimex(ctypes.create_string_buffer(_TIMEX_BYTES)) != _TIME_ERROR,
    )


def _start_probe(config: Config) -> subprocess.Popen[bytes]:
    command = [sys.executable, "-P", "-m", f"{__package__}.probe", msgspec.json.encode(config.report).decode()]
    # The child must not inherit our output. A hung child would keep a pipe such as `| less` open.
    return subprocess.Popen(
        command, cwd="/", bufsize=0, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
    )


async def _run_probe(config: Config) -> MachineState | None:
    """Return what the child process reads, or None if it fails or takes too long."""
    try:
        child = _start_probe(config)
    except OSError:
        return None
    assert child.stdout is not None
    try:
        async with asyncio.timeout(_PROBE_TIMEOUT_S):
            return msgspec.json.decode(await threads.run("machine", child.stdout.readline), type=prepared(MachineState))
    except (TimeoutError, msgspec.MsgspecError):
        return None
    finally:
        child.kill()
        child.stdout.close()
        with suppress(subprocess.TimeoutExpired):
            await threads.run("machine", partial(child.wait, 1.0))


async def _check_dns(config: Config) -> bool | None:
    """Return whether a lookup works, or None on a node whose DNS has never worked, such as an offline one."""
    probe = DnsProbe(config.state_dir)
    try:
        async with asyncio.timeout(_DNS_TIMEOUT_S):
            return await threads.run("dns", lambda: probe.gets_answer() if probe.has_worked() else None)
    except TimeoutError:
        return False
