"""Serves the real API and web pages for a simulated fleet, and runs vagusctl against them."""

from __future__ import annotations

import asyncio
import io
import os
import shlex
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout, suppress
from functools import cache
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

from typer.main import get_command

from browser.fake_charts import FakeCharts
from browser.gallery.fleet import GalleryFleet
from contract.ctl_clients import closing_clients
from support.accounts_under_test import make_access
from support.partial_app import create_app
from vagus_controller.api.app import serve
from vagus_controller.api.operator import LiveOperator
from vagus_controller.api.stream import ChangeFeed
from vagus_controller.config import Config
from vagus_controller.core.commands import Commands
from vagus_controller.ctl import main as vagusctl
from vagus_controller.notify.service import NotificationService
from vagus_controller.settings.store import SettingsStore
from vagus_lab.polling import DEFAULT_TIMEOUT_S, until
from vagus_lab.ports import free_port, is_listening

TOKEN = "a-token-for-the-gallery"
COLUMNS = 80
_POLL_S = 0.5


# Typer would build the parser again for each command, which takes longer than most commands do.
@mock.patch("typer.main.get_command", cache(get_command))
def run_vagusctl(command: str, url: str = "") -> str:
    """Run a vagusctl command in this process, in a terminal of 80 columns, and return its output."""
    output = io.TextIOWrapper(io.BytesIO(), encoding="utf-8")
    environment = {"VAGUS_URL": url, "VAGUS_TOKEN": TOKEN, "COLUMNS": str(COLUMNS), "NO_COLOR": "1"}
    with (
        mock.patch.dict(os.environ, environment),
        mock.patch.object(sys, "argv", ["vagusctl", *shlex.split(command)]),
        mock.patch.object(sys.modules["__main__"], "__package__", None),
        redirect_stdout(output),
        redirect_stderr(output),
        closing_clients(),
        suppress(SystemExit),
    ):
        vagusctl()
    output.seek(0)
    return output.read()


class GallerySite:
    """The web application of `fleet`. `transcript` holds each command that `type` ran, with its output."""

    def __init__(self, fleet: GalleryFleet, directory: Path) -> None:
        self.fleet = fleet
        self.transcript: list[tuple[str, str]] = []
        self._directory = directory
        self._port = free_port()
        self.url = f"http://127.0.0.1:{self._port}"
        # The server's thread reads the engine only while this is set, or while it answers a request.
        self._streaming = False
        self._stopping = False
        controller = fleet.controller
        assert controller.engine is not None
        notifications = NotificationService(
            fleet.config.notify, controller.engine.incidents, controller.event_log, lambda _timeout_s: None
        )
        self.session = SimpleNamespace(broker="127.0.0.1:8883")
        self.operator = LiveOperator(
            controller.engine, Commands(controller.engine), notifications, self.session, lambda: fleet.at
        )
        self.settings = SettingsStore(
            directory, fleet.config, self._apply_config, controller.event_log.decision, lambda: fleet.at, str
        )
        self.settings.read()

    def _apply_config(self, config: Config) -> None:
        self.fleet.controller.engine.reconfigure(config)
        self.fleet.controller.engine.set_mutes(self.settings.mutes)

    def advance(self, seconds: float) -> None:
        """Run the simulation in the server's thread, which is safe while web pages are open."""

        async def run() -> None:
            self.fleet.run(seconds)

        asyncio.run_coroutine_threadsafe(run(), self._loop).result()

    def type(self, command: str) -> None:
        """Run `vagusctl COMMAND`."""
        self.transcript.append((command, run_vagusctl(command, self.url)))

    def stream(self) -> None:
        """Start sending the fleet's state to web pages. Afterwards, only `advance` may run the simulation."""
        self._streaming = True

    @contextmanager
    def running(self) -> Iterator[GallerySite]:
        thread = threading.Thread(target=lambda: asyncio.run(self._serve()), daemon=True)
        process = self.fleet.controller.process
        with mock.patch("vagus_controller.api.operator.monotonic", side_effect=lambda: process.now):
            thread.start()
            try:
                until(lambda: is_listening(self._port) or not thread.is_alive(), "the gallery's web server listens")
                yield self
            finally:
                self._stopping = True
                thread.join(DEFAULT_TIMEOUT_S)

    async def _serve(self) -> None:
        self._loop = asyncio.get_running_loop()
        fleet, feed = self.fleet, ChangeFeed()
        access, http = make_access(self._directory, TOKEN, host="127.0.0.1", port=self._port)
        app = create_app(
            self.operator,
            fleet.store,
            feed,
            access,
            list,
            FakeCharts(cache(self.operator.fleet)),
            http,
            clock=lambda: fleet.at,
            settings=self.settings,
            availability=fleet.availability,
        )
        server = asyncio.create_task(serve(app, http))
        while not self._stopping and not server.done():
            if self._streaming:
                feed.schedule_poll(self.operator.snapshot)
            await asyncio.sleep(_POLL_S if self._streaming else 0.05)
        server.cancel()
        with suppress(asyncio.CancelledError):
            await server
