"""Tests that the real controller reports startup problems clearly in its log and events."""

from __future__ import annotations

import socket
from pathlib import Path

from contract.controller_process import ControllerProcess, fetch_events
from support import wording
from vagus_lab.mosquitto import Mosquitto
from vagus_lab.polling import DEFAULT_TIMEOUT_S, until


def test_controller_logs_one_line_and_exits_if_its_port_is_in_use(tmp_path: Path) -> None:
    with Mosquitto() as broker:
        controller = ControllerProcess(broker, tmp_path)
        controller.write_settings("")
        with socket.create_server(("127.0.0.1", controller.port)):
            controller.start()
            assert controller.process.wait(DEFAULT_TIMEOUT_S) == 1
        lines = [line for line in controller.log.splitlines() if "cannot serve" in line]
        assert len(lines) == 1
        assert (
            f"127.0.0.1:{controller.port}: {wording.PORT_TAKEN}; stop the other program, or set http.port" in lines[0]
        )
        assert "Errno" not in controller.log
        assert "Traceback" not in controller.log


def test_rejected_broker_password_creates_a_warning_event(tmp_path: Path) -> None:
    with Mosquitto(users={"brain": "right"}) as broker:
        controller = ControllerProcess(broker, tmp_path)
        (tmp_path / "password").write_text("wrong\n")
        controller.write_settings(f'mqtt.username = "brain"\nmqtt.password_file = "{tmp_path}/password"\n')
        controller.start()
        try:
            warnings = until(
                lambda: [event for event in fetch_events(controller) if "rejected user 'brain'" in event["text"]],
                lambda: controller.log,
                every_s=0.1,
            )
            assert len(warnings) == 1
            assert (warnings[0]["subject"], warnings[0]["severity"]) == ("brain", "warning")
            assert f"{tmp_path}/password" in warnings[0]["text"]
            assert controller.process.poll() is None
        finally:
            controller.stop()
