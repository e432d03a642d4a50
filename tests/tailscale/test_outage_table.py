"""Runs the whole table of tests/lab/outages.py, and the outages that change the tailnet's access rules."""

from __future__ import annotations

import pytest

from lab import outages
from support.access_samples import filter_rule
from vagus_lab.fleet import both_ends_use, until, until_settled
from vagus_lab.tailscale import flows
from vagus_lab.tailscale.fleet import DOMAIN
from vagus_lab.tailscale.policy import Attempt, answered, send_rules


@pytest.mark.parametrize("failure", outages.FAILURES)
def test_everything_works_in_the_outage_or_the_forecast_named_it(failure):
    outages.check_row(failure)


@pytest.mark.parametrize("restart", outages.RESTARTS)
def test_restart_does_no_more_harm_than_without_vagus(restart):
    outages.check_restart_row(restart)


def test_lan_that_the_backup_drops_stays_on_tailscale_until_the_firewall_is_fixed():
    with outages.OutageLab() as lab:
        lab.start()
        router, backup = lab["a1"], lab.interfaces["backup"]
        lab.until_lan_is_adopted(True)
        lab.compare_with_twin()
        chain = f"type filter hook forward priority 0; iifname {backup} drop; oifname {backup} drop;"
        router.run(["nft", f"table inet closed {{ chain forward {{ {chain} }}; }}"])
        lab.until_lan_is_adopted(False)
        until(lambda: "forwarding-blocked" in lab.forecast(), lab.forecast, every_s=1.0)

        def interrupt_tailscale():
            lab.cut_tailscale()
            until(lambda: both_ends_use(lab, "backup", outages.PAIRS), "the pairs fail over")
            lab.restore_tailscale()
            lab.comparison.until_both_reach_everything()

        interrupt_tailscale()
        lab["vps"].processes["controller"].stop()
        interrupt_tailscale()
        lab.comparison.assert_no_worse()

        router.run(["nft", "delete table inet closed"])
        lab.until_lan_is_adopted(True)


def test_deleted_node_is_reported_as_refused_and_works_after_a_new_login():
    with outages.OutageLab() as lab:
        lab.start()
        vps, a1, b1 = lab["vps"], lab["a1"], lab["b1"]
        attempt = Attempt("a1", "tcp", a1.service, vps.service, flows.PORT)

        def allow(*members):
            sources = [address for host in members for address in (host.overlay, host.overlay6)]
            send_rules(lab, "vps", [filter_rule(sources, first=0, last=65535)])

        lab.delete_node(a1)
        allow(vps, b1)
        until_settled(lab, "backup", [("a1", "vps")])
        notification = lab.until_notified("a1 was removed from the tailnet")
        assert not answered(lab, [attempt])
        assert "only vagus' own ports from a1" in notification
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
