"""Tells whether the last network map from `netmap_helper` is still current: it is while the connection stays open."""

from __future__ import annotations

import asyncio
import select
import socket
from collections.abc import Callable
from contextlib import ExitStack


class HelperWatch:
    """`on_outdated` is called when the helper closes the watched connection."""

    def __init__(self, on_outdated: Callable[[], None]) -> None:
        self._on_outdated = on_outdated
        self._watched: ExitStack | None = None

    @property
    def is_current(self) -> bool:
        return self._watched is not None

    def start(self, connection: socket.socket) -> None:
        """Watch a connection whose output has ended, and close it later. Raises OSError."""
        self.stop()
        # The connection is always readable, because its output has ended. An epoll without events shows only a hang-up.
        with ExitStack() as stack:
            stack.enter_context(connection)
            hang_up = stack.enter_context(select.epoll())
            hang_up.register(connection, 0)
            # A helper that cannot watch for changes has already left.
            if not hang_up.poll(0):
                loop = asyncio.get_running_loop()
                loop.add_reader(hang_up, self._on_hang_up)
                stack.callback(loop.remove_reader, hang_up)
                self._watched = stack.pop_all()

    def stop(self) -> None:
        """Close the connection, which ends the helper."""
        if self._watched is not None:
            self._watched.close()
            self._watched = None

    def _on_hang_up(self) -> None:
        self.stop()
        self._on_outdated()
