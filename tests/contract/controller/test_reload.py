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

from contract.controller_process import TOKEN, ControllerProcess
from contract.systemd import NotifySocket
from support import wording
from vagus_lab.mosquitto import Mosquitto, MqttRecorder
from vagus_lab.polling import DEFAULT_TIMEOUT_S, until
from vagus_protocol import topics


class SupervisedController(ControllerProcess):
    """A running controller that reports its status to a fake systemd."""

    def __init__(self, broker: Mosquitto, folder: Path) -> None:
        super().__init__(broker, folder)
        self._systemd = NotifySocket(folder, DEFAULT_TIMEOUT_S)
        self.write_settings("")
        self.start(self._systemd.environ)
        self._systemd.wait_for("READY=1")

    def close(self) -> None:
        self.stop(crash=True)
        self._systemd.close()

    def reload(self) -> None:
        self._systemd.reload(self.process)
        assert self.process.poll() is None, self.log

    def api(self, path: str) -> Any:
        url = f"http://127.0.0.1:{self.port}/api/v1/{path}"
        request = urllib.request.Request(url, headers={"Authorization": f"Bearer {TOKEN}"})
        deadline = time.monotonic() + DEFAULT_TIMEOUT_S
        while True:
            try:
                with urllib.request.urlopen(request, timeout=10) as response:
                    return json.load(response)
            except urllib.error.HTTPError as error:
                raise AssertionError(f"{path}: {error}\n{self.log}") from None
            except urllib.error.URLError:
                # The controller reports readiness before its web server listens.
                assert time.monotonic() < deadline, self.log
                time.sleep(0.05)


@pytest.fixture
def controller(broker: Mosquitto, tmp_path: Path) -> Iterator[SupervisedController]:
    controller = SupervisedController(broker, tmp_path)
    yield controller
    controller.close()


def test_controller_remains_the_leader_while_it_reloads_its_settings(
    broker: Mosquitto, controller: SupervisedController
) -> None:
    presence = topics.controller("lab", "brain")
    with MqttRecorder(broker.port) as recorder:
        leader_message = recorder.wait_for(
            lambda message: message.topic == presence and bool(json.loads(message.payload).get("leader")),
            "controller that leads",
            DEFAULT_TIMEOUT_S,
        )
        session = json.loads(leader_message.payload)["session"]
        assert (controller.api("fleet")["mode"], controller.api("notifications")) == ("auto", [])
        controller.write_settings(
            'failover.mode = "recommend"\nfailover.max_moves = 3\n'
            'notify.channel = [{ name = "ops", url = "json://127.0.0.1:9/x" }]\n'
            'failover.windows = [{ at = "* 00:00-24:00", reason = "router firmware" }]\n'
            'nodes = ["a"]\n'
        )
        controller.reload()
        assert controller.api("fleet")["mode"] == "recommend", controller.log
        assert [notification["name"] for notification in controller.api("notifications")] == ["ops"]
        assert (
            "reloaded; changed: failover.mode, failover.max_moves, failover.windows, notify.channel" in controller.log
        )
        (window,) = controller.api("windows")
        assert (window["at"], window["scope"], window["open"]) == ("* 00:00-24:00", "fleet", True)
        assert f"{wording.NEEDS_RESTART}: nodes" in controller.log
        announcement = recorder.wait_for(
            lambda message: message.topic == presence and json.loads(message.payload).get("mode") == "recommend",
            "word of its new mode",
            DEFAULT_TIMEOUT_S,
        )
        assert json.loads(announcement.payload)["session"] == session
        assert json.loads(announcement.payload)["leader"] is True
    assert wording.SESSION_LOST not in controller.log


BROKEN = {
    "failover = ": "not valid TOML",
    "failover.max_moves = -1\n": "failover.max_moves: must be between",
    'notify.channel = [{ name = "ops", url = "nosuch://x" }]\n': "is not a service that Apprise supports: expected ",
}


def test_reload_of_invalid_file_keeps_old_settings_and_logs_error(controller: SupervisedController) -> None:
    for text, expected in BROKEN.items():
        before = len(controller.log)
        controller.write_settings('failover.mode = "recommend"\n' + text)
        controller.reload()
        until(lambda expected=expected, before=before: expected in controller.log[before:], expected)
        assert wording.RELOAD_REFUSED in controller.log[before:]
        assert controller.api("fleet")["mode"] == "auto"
    assert "Traceback" not in controller.log
    controller.write_settings('failover.mode = "recommend"\n')
    controller.reload()
    assert controller.api("fleet")["mode"] == "recommend"
