"""Tests that `vagusctl status` guides the operator of a new controller."""

from __future__ import annotations

from pathlib import Path

from contract.controller_process import CtlController
from vagus_lab.mosquitto import Mosquitto
from vagus_lab.polling import until


def test_status_names_the_next_step_until_the_guide_is_hidden(broker: Mosquitto, tmp_path: Path) -> None:
    controller = CtlController(broker, tmp_path)
    controller.write_settings("")
    try:
        controller.start()
        # The guide appears once the controller has become the leader.
        until(lambda: "Next step" in controller.ctl("status"), lambda: controller.log, every_s=0.3)
        output = controller.ctl("status")
        assert "Next step (0 of 5 steps done)" in output
        assert "  vagusctl nodes add NAME\n" in output
        assert "Next step" not in controller.ctl("status", "--hide-guide")
        assert "Next step" not in controller.ctl("status")
    finally:
        controller.stop(crash=True)
