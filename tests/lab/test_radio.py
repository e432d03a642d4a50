"""Tests a node whose Wi-Fi briefly delays the packets of both tunnels without losing any."""

from __future__ import annotations

import time

import pytest

from vagus_lab.fleet import HistorySince, settled_on, until, until_healthy
from vagus_lab.harness import Lab
from vagus_lab.harness.measure import TcpStream

STALLS_S = (0.15, 0.4, 0.6, 0.25, 2.0, 0.5, 0.3, 0.6)


@pytest.mark.alone
def test_wifi_stalls_cause_no_failover_but_a_real_cut_does(lab: Lab) -> None:
    # One process forwards all of pi1's packets, so a single signal stalls both tunnels. With a signal for each tunnel,
    # this test could lose the CPU in between, and one tunnel would really be down while the other works.
    radio = lab.internet.delay(lab["pi1"], 0.0)
    until_healthy(lab)
    # Keep traffic flowing, because an idle pair is rarely probed.
    with TcpStream(lab, "pi1", "pi2"):
        since = HistorySince(lab)
        for stall_s in 2 * STALLS_S:
            radio.freeze()
            time.sleep(stall_s)
            radio.thaw()
            time.sleep(0.4)
        assert since.moves() == set()
        assert since.downs() == []
        assert [
            incident["title"] for incident in lab.api("/api/v1/incidents") if incident["severity"] == "critical"
        ] == []
        lab.cut("overlay", "pi1", "pi2")
        until(lambda: settled_on(lab, "backup", [("pi1", "pi2")]), "the pair is on its backup")
