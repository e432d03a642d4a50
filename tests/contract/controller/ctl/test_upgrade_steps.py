"""Tests that a real controller lists the steps of an upgrade, and keeps a dismissal across a restart."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import httpx2

from contract.controller_process import TOKEN, CtlController
from vagus_lab.mosquitto import Mosquitto, MqttRecorder
from vagus_lab.offline import messages as build
from vagus_lab.polling import DEFAULT_TIMEOUT_S
from vagus_protocol import topics
from vagus_protocol.codec import encode

COMMAND = "    sudo ./install-release --release . --upgrade\n"
END_OF_SETUP = """
import pathlib, sys
from vagus_controller.maintenance import live
from vagus_controller.settings.loader import load
live.print_upgrade_steps(load(pathlib.Path(sys.argv[1])))
"""


def test_step_is_shown_until_it_is_dismissed(broker: Mosquitto, tmp_path: Path) -> None:
    with MqttRecorder(broker.port) as node:
        node.publish(
            topics.node("lab", "a", "presence"),
            encode(build.presence("a", version="0.10.0", online=False)),
            retain=True,
        )
    controller = CtlController(broker, tmp_path)
    controller.write_settings("")
    url, headers = f"http://127.0.0.1:{controller.port}/api/v1/upgrades/steps", {"Authorization": f"Bearer {TOKEN}"}
    try:
        controller.start()
        assert COMMAND in controller.ctl("upgrade", "--steps")
        assert COMMAND in controller.ctl("status")
        # Setup ends with this call. A node that is offline keeps it from waiting for reports.
        argv = [sys.executable, "-c", END_OF_SETUP, tmp_path / "controller.toml"]
        assert COMMAND in subprocess.run(argv, check=True, capture_output=True, text=True).stdout
        [step] = httpx2.get(url, headers=headers, timeout=DEFAULT_TIMEOUT_S).json()["steps"]
        assert (step["code"], step["nodes"]) == ("reinstall-nodes", ["a"])
        assert httpx2.delete(f"{url}/nodes", headers=headers, timeout=DEFAULT_TIMEOUT_S).status_code == 409

        assert COMMAND not in controller.ctl("upgrade", "--dismiss", step["code"])
        controller.stop()
        controller.start()
        assert COMMAND not in controller.ctl("upgrade", "--steps")
    finally:
        controller.stop(crash=True)
