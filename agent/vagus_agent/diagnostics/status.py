"""Passes the running agent's status to `vagus-agent doctor`, as one JSON document over a Unix socket.

The socket is in Linux's abstract namespace, so it needs no disk and disappears when the agent exits. An abstract socket
has no file permissions. Instead, the agent and the doctor check each other's user ID. The agent only writes to the
socket and never reads from it.
"""

from __future__ import annotations

import asyncio
import logging
import os
import socket
import struct
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from vagus_agent.config import Config
from vagus_agent.diagnostics.model import AgentStatus
from vagus_protocol.schemas import prepared

log = logging.getLogger("vagus")

_PREFIX: Final = "vagus-agent/"
_TIMEOUT_S: Final = 10.0
_RETRY_S: Final = 60.0
_CREDENTIALS: Final = struct.Struct("iII")


async def serve(config: Config, status: Callable[[], Awaitable[AgentStatus]]) -> None:
    """Serve the agent's status until cancelled. Socket errors are logged and do not stop the agent."""
    loop = asyncio.get_running_loop()
    while True:
        try:
            with socket.socket(socket.AF_UNIX) as server:
                server.bind(_address(config))
                server.listen()
                server.setblocking(False)
                while True:
                    client, _ = await loop.sock_accept(server)
                    with client, suppress(OSError):
                        if _peer_uid(client) in (0, os.geteuid()):
                            async with asyncio.timeout(_TIMEOUT_S):
                                await loop.sock_sendall(client, msgspec.json.encode(await status()))
                    # Any local user can connect. Pause after each client, so that a flood of connections cannot delay
                    # the probes.
                    await asyncio.sleep(0.05)
        except OSError as error:
            log.warning("cannot answer the doctor: %s", error.strerror)
            await asyncio.sleep(_RETRY_S)


def query(config: Config) -> AgentStatus | None:
    """Return the running agent's status, or None if no agent answers this user. This call blocks."""
    with socket.socket(socket.AF_UNIX) as agent, suppress(OSError, msgspec.MsgspecError):
        agent.settimeout(_TIMEOUT_S)
        agent.connect(_address(config))
        if (user := _peer_uid(agent)) in (0, os.geteuid()) or user == Path(config.state_dir).stat().st_uid:
            with agent.makefile("rb") as answer:
                return msgspec.json.decode(answer.read(), type=prepared(AgentStatus))
    return None


def is_served() -> bool:
    """Return whether an agent is running in this network namespace. Unlike `query`, this needs no settings."""
    return f" @{_PREFIX}".encode() in Path("/proc/self/net/unix").read_bytes()


def _address(config: Config) -> str:
    return f"\0{_PREFIX}{config.node}/{config.probe.port}"


def _peer_uid(connection: socket.socket) -> int:
    return int(_CREDENTIALS.unpack(connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size))[1])
