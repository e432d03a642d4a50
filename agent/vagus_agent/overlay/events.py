"""Listens to tailscaled's event stream. The events are not parsed, because their format differs between versions."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from vagus_agent.collectors import http
from vagus_agent.config import TailscaleConfig

# Options from NotifyWatchOpt in Tailscale's ipn package. Versions that do not know the last one ignore it, and send a
# whole network map when a peer changes.
_INITIAL_STATE, _NO_PRIVATE_KEYS, _PEER_CHANGES = 1 << 1, 1 << 4, 1 << 12
_TARGET: Final = f"/localapi/v0/watch-ipn-bus?mask={_INITIAL_STATE | _NO_PRIVATE_KEYS | _PEER_CHANGES}"
# Matches empty events. tailscaled sends one whenever a peer's session starts or expires.
_EMPTY_EVENTS: Final = re.compile(rb'(?:\{"Version":"[^"]*"(?:,"\w+":null)*\}\n)+')


async def listen(tailscale: TailscaleConfig, on_event: Callable[[], None]) -> None:
    """Call `on_event` at the start, and when Tailscale's state, health, preferences or peers may have changed.

    Return when the stream ends, or if it cannot be opened.
    """
    with suppress(OSError, http.HttpError):
        async with asyncio.timeout(tailscale.timeout_s):
            reader, writer = await asyncio.open_unix_connection(tailscale.socket)
        with http.aborting(writer):
            async with asyncio.timeout(tailscale.timeout_s):
                response = await http.get(reader, writer, "local-tailscaled.sock", _TARGET)
            while response.status == 200 and (data := await response.read(1 << 16)):
                if not _EMPTY_EVENTS.fullmatch(data):
                    on_event()
