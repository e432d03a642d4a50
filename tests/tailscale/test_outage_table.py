"""Runs the whole table of tests/lab/outages.py, and the outages that change the tailnet's access rules."""

from __future__ import annotations

import pytest

from access_samples import filter_rule
from lab import outages
from vagus_lab.fleet import until, until_settled
from vagus_lab.tailscale import flows
from vagus_lab.tailscale.fleet import DOMAIN
from vagus_lab.tailscale.policy import Attempt, answered, send_rules


@pytest.mark.parametrize("failure", outages.FAILURES)
def test_everything_works_in_the_outage_or_the_forecast_named_it(failure):
    outages.check_row(failure)


def test_deleted_node_is_reported_as_refused_and_works_after_a_new_login():
    with outages.OutageLab() as lab:
        lab.start()
        vps, a1, b1 = lab.hosts.values()
        attempt = Attempt("a1", "tcp", a1.service, vps.service, flows.PORT)

        def allow(*members):
            sources = [address for host in members for address in (host.overlay, host.overlay6)]
            send_rules(lab, "vps", [filter_rule(sources, first=0, last=65535)])

        lab.delete_node(a1)
        allow(vps, b1)
        until_settled(lab, "backup", [("a1", "vps")])
        notification = lab.until_notified("a1 was removed from the tailnet")
        assert not answered(lab, [attempt])
        assert "new connections from a1 to vps fail" in notification.lower()
        assert "still has access" not in notification
        assert f"a1.{DOMAIN}" not in vps.run(["cat", "/etc/hosts"]).stdout

        # The lab's server hides devices by their host name, so the new login needs another.
        a1.processes["tailscaled"].stop()
        a1.run(["rm", "-r", str(a1.directory / "tailscale")])
        lab.start_tailscaled(a1)
        until(lambda: f"{a1.service}/" in a1.run(["ip", "address", "show", "tailscale0"]).stdout, "the lent address")
        lab.log_in_as(a1, "renamed")
        allow(vps, a1, b1)
        until(lambda: answered(lab, [attempt]), "the VPS admits a1 again")
        until(lambda: f"{a1.service}/" not in a1.run(["ip", "address", "show", "tailscale0"]).stdout, "one address")
