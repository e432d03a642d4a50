"""Asks the root helper for the workloads of one runtime."""

from __future__ import annotations

import asyncio
from contextlib import closing
from typing import Annotated, Final, NamedTuple

from msgspec import Meta, MsgspecError, Struct

from vagus_protocol.json_text import from_json
from vagus_protocol.workloads import RuntimeCause, WorkloadState

SOCKET: Final = "/run/vagus-workloads.sock"
# Seconds for a whole answer. The helper has a shorter limit for each of its requests.
_TIMEOUT_S: Final = 80.0
_MAX_BYTES: Final = 256 << 10


class RuntimeKey(NamedTuple):
    name: str
    uid: int


class WorkloadReading(Struct, frozen=True):
    """`id` is a container's ID. `is_job` is true if a service has finished without an error, and will run again."""

    name: Annotated[str, Meta(max_length=256)]
    state: WorkloadState
    restarts: int = 0
    id: str = ""
    is_job: bool = False
    # Whether the container's restart policy is "always" or "unless-stopped".
    is_permanent: bool = True
    # True for such a container if it is down, and the runtime does not show whether the owner has stopped it.
    is_guess: bool = False
    # The seconds that the container's health check can take to reach a result. None if it has no schedule.
    start_limit_s: float | None = 0.0
    # Whether the container was failing its health check when it was last restarted.
    was_failing: bool = False
    start_failed: bool = False
    # A Swarm service has one reading for all of its containers on the node.
    is_swarm: bool = False
    other_ids: tuple[str, ...] = ()


class RuntimeAnswer(Struct, frozen=True):
    """`cause` is a `RuntimeCause` if the list is missing or incomplete."""

    workloads: tuple[WorkloadReading, ...] = ()
    cause: Annotated[str, Meta(max_length=32)] = ""
    # Whether the runtime marks the containers that a user has stopped, at least until the next boot.
    shows_stops: bool = False


async def request(socket: str, line: str, max_bytes: int = _MAX_BYTES, timeout_s: float = _TIMEOUT_S) -> bytes:
    """Send a line to a helper's socket, and return all that the helper prints. Raises OSError."""
    async with asyncio.timeout(timeout_s):
        reader, writer = await asyncio.open_unix_connection(socket)
        with closing(writer):
            writer.write(line.encode())
            try:
                return await reader.readexactly(max_bytes)
            except asyncio.IncompleteReadError as end:
                return end.partial


async def ask(runtime: RuntimeKey, socket: str) -> RuntimeAnswer:
    try:
        answer = await request(socket, f"{runtime.name} {runtime.uid}\n", timeout_s=_TIMEOUT_S)
        return from_json(answer, RuntimeAnswer)
    except TimeoutError:
        return RuntimeAnswer(cause=RuntimeCause.HANGS)
    except (FileNotFoundError, ConnectionRefusedError):
        return RuntimeAnswer(cause=RuntimeCause.NO_HELPER)
    except (OSError, ValueError, MsgspecError):
        return RuntimeAnswer(cause=RuntimeCause.ERROR)
