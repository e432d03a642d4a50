"""A fleet over Tailscale itself, in short; tests/tailscale has the long story."""

from __future__ import annotations

from lab.fleet_helpers import AGENT, CONTROLLER, THREE, ends_go, pairs, until
from tailscale.fleet import TailscaleLab, proven


def test_traffic_survives_when_tailscale_dies() -> None:
    with TailscaleLab(THREE, agent=AGENT, controller=CONTROLLER) as lab:
        lab.start_broker()
        lab.start_agents()
        lab.start_controller()
        until(lambda: proven(lab), lambda: str(lab.ways()), 120.0)
        lab.cut("overlay")
        until(lambda: ends_go(lab, "backup", pairs(lab)), "all traffic is on backup")
        for a, b in pairs(lab):
            assert lab[a].ping(lab[b].service, source=lab[a].service).answered
