"""Tests a node whose Wi-Fi briefly delays the packets of both tunnels without losing any."""

from __future__ import annotations

import time

import pytest

from vagus_lab.fleet import HistorySince, settled_on, until
from vagus_lab.harness import Lab
from vagus_lab.harness.measure import TcpStream

STALLS_S = (0.15, 0.4, 0.6, 0.25, 2.0, 0.5, 0.3, 0.6)


@pytest.mark.alone
def test_wifi_stalls_cause_no_failover_but_a_real_cut_does(lab: Lab) -> None:
    # Keep traffic flowing, because an idle pair is rarely probed.
    with TcpStream(lab, "pi1", "pi2"):
        since = HistorySince(lab)
        tunnels = [lab.process("pi1", f"wireguard-{path}") for path in ("overlay", "backup")]
        for stall_s in 2 * STALLS_S:
            for tunnel in tunnels:
                tunnel.freeze()
            time.sleep(stall_s)
            # Alternate which tunnel resumes first.
            tunnels.reverse()
            for tunnel in tunnels:
                tunnel.thaw()
            time.sleep(0.4)
        assert since.moves() == set()
        assert since.downs() == []
        assert [
            incident["title"] for incident in lab.api("/api/v1/incidents") if incident["severity"] == "critical"
        ] == []
        lab.cut("overlay", "pi1", "pi2")
        until(lambda: settled_on(lab, "backup", [("pi1", "pi2")]), "the pair is on its backup")
