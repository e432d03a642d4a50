"""Tests that traffic leaves an overlay that drops large packets, with and without a controller."""

from __future__ import annotations

import pytest

from vagus_lab.fleet import SHARED_KERNEL, VPS, describe_state, kernel_uses, pair, settled_on, until, until_healthy
from vagus_lab.harness import HostSpec, Lab, TcpStream


@pytest.mark.parametrize("led", [True, False], ids=["controller", "reflex"])
def test_traffic_fails_over_when_overlay_drops_large_packets(led):
    with Lab((VPS, HostSpec("pi1", "tokyo")), controller=SHARED_KERNEL) as lab:
        lab.start_broker()
        lab.start_controller()
        lab.start_agents()
        until_healthy(lab)
        with TcpStream(lab, "vps", "pi1", interval_s=0.25) as stream:
            if not led:
                lab.process("vps", "controller").stop()
            lab.narrow("overlay", 1300, "pi1")
            ends = (("vps", "pi1"), ("pi1", "vps"))
            until(lambda: all(kernel_uses(lab, *end, "backup") for end in ends), "both ends use the backup")
            assert stream.alive
            assert stream.connections() == 1
            if led:
                until(lambda: settled_on(lab, "backup"), lambda: describe_state(lab))
                overlay = pair(lab, "pi1", "vps")["paths"][0]
                assert (overlay["verdict"]["state"], overlay["proven"]) == ("black-hole", False)
