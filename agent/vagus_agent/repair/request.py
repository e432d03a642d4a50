"""The protocol of vagus-repair.socket: the client sends one word, and the root program answers with one JSON object."""

from __future__ import annotations

import asyncio
from enum import StrEnum
from typing import Final

import msgspec
from msgspec import Struct

from vagus_agent.collectors import http
from vagus_protocol.json_text import from_json
from vagus_protocol.messages import Count, RestartOutcome, Text

REPAIR_SOCKET: Final = "/run/vagus-repair.sock"
_MAX_ANSWER_BYTES: Final = 8192


class RepairRequest(StrEnum):
    # Check only the setting and the limit on attempts.
    STATUS = "status"
    # Make all checks, but restart nothing.
    CHECK = "check"
    RESTART = "restart"


# Seconds to wait for an answer. systemd ends the root program after 240 s. A Pi Zero needs about 15 s to start it.
_TIMEOUTS_S: Final = {RepairRequest.STATUS: 60.0, RepairRequest.CHECK: 120.0, RepairRequest.RESTART: 250.0}


class RepairAnswer(Struct, frozen=True):
    """`outcome` is None if the request was not for a restart, and nothing speaks against one."""

    outcome: RestartOutcome | None = None
    detail: Text = ""
    attempts_left: Count = 0


async def ask(request: RepairRequest, path: str = REPAIR_SOCKET) -> RepairAnswer:
    """Send a request to the root program. If that fails, the answer is `UNCHECKED` with the cause."""
    try:
        async with asyncio.timeout(_TIMEOUTS_S[request]):
            reader, writer = await asyncio.open_unix_connection(path)
            with http.aborting(writer):
                writer.write(f"{request}\n".encode())
                return from_json(await http.read_body(reader, _MAX_ANSWER_BYTES), RepairAnswer)
    except TimeoutError:
        cause = f"did not answer in {_TIMEOUTS_S[request]:g} s"
    except OSError as error:
        cause = f"cannot be used ({error.strerror or error})"
    except (http.HttpError, msgspec.MsgspecError):
        cause = "sent no usable answer"
    return RepairAnswer(RestartOutcome.UNCHECKED, f"{path} {cause}")
