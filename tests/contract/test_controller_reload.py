"""Tests that SIGHUP reloads the real controller's settings without interrupting its broker session."""

from __future__ import annotations

import json
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import wording
from contract.controller import TOKEN, Controller
from contract.systemd import Systemd
from vagus_lab.mosquitto import Mosquitto, Watcher
from vagus_lab.polling import PATIENCE_S, until
from vagus_protocol import topics


class Watched(Controller):
    """A running controller that reports its status to a fake systemd."""

    def __init__(self, broker: Mosquitto, folder: Path) -> None:
        super().__init__(broker, folder)
        self._systemd = Systemd(folder, PATIENCE_S)
        self.write("")
        self.start(self._systemd.environ)
        self._systemd.hears("READY=1")

    def close(self) -> None:
        self.stop(crash=True)
        self._systemd.close()

    def reload(self) -> None:
        self._systemd.reload(self.process)
        assert self.process.poll() is None, self.log

    def api(self, path: str) -> Any:
        url = f"http://127.0.0.1:{self.port}/api/v1/{path}"
        request = urllib.request.Request(url, headers={"Authorization": f"Bearer {TOKEN}"})
        end = time.monotonic() + PATIENCE_S
        while True:
            try:
                with urllib.request.urlopen(request, timeout=10) as answer:
                    return json.load(answer)
            except urllib.error.HTTPError as error:
                raise AssertionError(f"{path}: {error}\n{self.log}") from None
            except urllib.error.URLError:
                # The controller reports readiness before its web server listens.
                assert time.monotonic() < end, self.log
                time.sleep(0.05)


@pytest.fixture
def controller(broker: Mosquitto, tmp_path: Path) -> Iterator[Watched]:
    controller = Watched(broker, tmp_path)
    yield controller
    controller.close()


def test_reload_applies_settings_without_losing_leadership(broker: Mosquitto, controller: Watched) -> None:
    presence = topics.controller("lab", "brain")
    with Watcher(broker.port) as fleet:
        leads = fleet.wait_for(
            lambda seen: seen.topic == presence and bool(json.loads(seen.payload).get("leader")),
            "controller that leads",
            PATIENCE_S,
        )
        session = json.loads(leads.payload)["session"]
        assert (controller.api("fleet")["mode"], controller.api("notifications")) == ("auto", [])
        controller.write(
            'failover.mode = "recommend"\nfailover.max_moves = 3\n'
            'notify.channel = [{ name = "ops", url = "json://127.0.0.1:9/x" }]\n'
            'failover.windows = [{ at = "* 00:00-24:00", reason = "router firmware" }]\n'
            'nodes = ["a"]\n'
        )
        controller.reload()
        assert controller.api("fleet")["mode"] == "recommend", controller.log
        assert [each["name"] for each in controller.api("notifications")] == ["ops"]
        assert (
            "reloaded; changed: failover.mode, failover.max_moves, failover.windows, notify.channel" in controller.log
        )
        (window,) = controller.api("windows")
        assert (window["at"], window["scope"], window["open"]) == ("* 00:00-24:00", "fleet", True)
        assert f"{wording.NEEDS_RESTART}: nodes" in controller.log
        told = fleet.wait_for(
            lambda seen: seen.topic == presence and json.loads(seen.payload).get("mode") == "recommend",
            "word of its new mode",
            PATIENCE_S,
        )
        assert json.loads(told.payload)["session"] == session
        assert json.loads(told.payload)["leader"] is True
    assert wording.SESSION_LOST not in controller.log


BROKEN = {
    "failover = ": "not valid TOML",
    "failover.max_moves = -1\n": "failover.max_moves: must be between",
    'notify.channel = [{ name = "ops", url = "nosuch://x" }]\n': "is not a service that Apprise supports: expected ",
}


def test_reload_of_invalid_file_keeps_old_settings_and_logs_error(controller: Watched) -> None:
    for text, words in BROKEN.items():
        before = len(controller.log)
        controller.write('failover.mode = "recommend"\n' + text)
        controller.reload()
        until(lambda words=words, before=before: words in controller.log[before:], words)
        assert wording.RELOAD_REFUSED in controller.log[before:]
        assert controller.api("fleet")["mode"] == "auto"
    assert "Traceback" not in controller.log
    controller.write('failover.mode = "recommend"\n')
    controller.reload()
    assert controller.api("fleet")["mode"] == "recommend"
