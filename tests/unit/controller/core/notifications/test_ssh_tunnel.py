"""Tests that a notification about Tailscale gives a way to the web page that needs no Tailscale."""

from __future__ import annotations

import pytest

from browser.reference_fleet import ONE_HOME, SimulatedFleet
from vagus_controller.config import HttpConfig, JoinConfig, SshTunnel
from vagus_controller.core.incidents.report import IncidentChanges
from vagus_controller.core.notifications.text import describe

HTTP = HttpConfig(url="http://100.64.0.1:8118")


def tunnel(address: str) -> SshTunnel:
    return HTTP.ssh_tunnel(JoinConfig(address=address, service_networks=(), backup_networks=()))


@pytest.mark.parametrize("address", ["100.64.0.1", "fd7a:115c:a1e0::1", "vps.tail1234.ts.net"])
def test_tunnel_never_uses_a_tailscale_address(address: str) -> None:
    assert tunnel(address) == HTTP.ssh_tunnel(None)


@pytest.mark.slow
@pytest.mark.parametrize(("path", "offered"), [("overlay", True), ("backup", False)])
def test_tunnel_is_offered_only_while_tailscale_is_down(path: str, offered: bool) -> None:
    fleet = SimulatedFleet(ONE_HOME)
    fleet.cut_everywhere(path)
    fleet.run(120)
    [incident] = fleet.incidents()
    line = f"run `ssh -L 8118:127.0.0.1:8118 203.0.113.7`, then open http://127.0.0.1:8118/incidents/{incident.id}"
    assert (
        line in describe(incident, "lasts", IncidentChanges(), HTTP.url, tunnel=tunnel("203.0.113.7"))[1]
    ) is offered
    assert line not in describe(incident, "over", IncidentChanges(), HTTP.url, tunnel=tunnel("203.0.113.7"))[1]
    on_lan = HttpConfig(lan_address="192.168.1.10").ssh_tunnel(None)
    text = describe(incident, "lasts", IncidentChanges(), HTTP.url, tunnel=on_lan)[1]
    assert (f"http://192.168.1.10:8118/incidents/{incident.id}" in text, "ssh" in text) == (offered, False)
