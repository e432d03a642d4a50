"""Asks vagus's own broker to save its retained messages after they have changed.

mosquitto can only rewrite its whole database, and its timer does so even if nothing has changed. The timer is therefore
slow. The controller sees every change, and then writes an empty file. On the broker's machine, the systemd unit
vagus-broker-save.path watches that file and signals mosquitto.
"""

from __future__ import annotations

import asyncio
import logging
from functools import partial
from pathlib import Path
from typing import Final

from vagus_runtime import threads

log = logging.getLogger("vagus")

FILE_NAME: Final = "broker-changed"
# Seconds from a change to the request. A change is then on disk within a minute, and a failover, which mosquitto's
# save would delay, is long over.
DELAY_S: Final = 55.0
# The broker retains all other topics that the controller reads. A roster changes only together with the orders. The
# state of push checks changes every minute, and each controller saves it itself.
_NOT_RETAINED: Final = ("/report", "/compressed", "/event", "/tables/pushes")


class BrokerSaves:
    def __init__(self, folder: Path, delay_s: float = DELAY_S) -> None:
        self._file, self._delay_s = folder / FILE_NAME, delay_s
        self._changed = asyncio.Event()

    def on_message(self, topic: str) -> None:
        # A stored message that arrives after connecting counts too, because it may have changed in the meantime.
        if not topic.endswith(_NOT_RETAINED):
            self._changed.set()

    async def run(self) -> None:
        while True:
            await self._changed.wait()
            await asyncio.sleep(self._delay_s)
            self._changed.clear()
            try:
                await threads.run("broker-save", partial(self._file.write_bytes, b""))
            except OSError as error:
                # The health check already reports a disk that cannot be written.
                log.debug("cannot ask the broker to save: %s: %s", self._file, error.strerror)
