"""Tests what the forecast and the notifications say about names that depend on Tailscale."""

from __future__ import annotations

import pytest

from sim.engine.assessment.owner_harness import OwnerHarness
from sim.engine.survival.survival_harness import SurvivalHarness
from vagus_protocol.messages import Repair, Tailscale, Unprotected
from vagus_protocol.messages import UnprotectedCode as Code


def test_forecast_gives_each_reason_for_missing_names_its_own_remedy():
    harness = SurvivalHarness()
    for node, facts in {"a1": {}, "a2": {"ports": (53,)}, "b1": {"networks": ("nas",)}}.items():
        harness.reports.setdefault(node, {})["unprotected"] = (Unprotected(code=Code.NAMES_UNPROTECTED, **facts),)
    off, server, domain = (risk for risk in harness.run().scenario("overlay").risks if risk.code == "names-unprotected")
    assert "enable --now vagus-names" in off.remedy
    assert "DNS server" in server.text
    assert "such as nas" in domain.text
    assert "vagus-names" not in server.remedy + domain.remedy


@pytest.mark.parametrize("code", [Code.TAILSCALE_DNS, Code.NAMES_UNPROTECTED])
@pytest.mark.parametrize("evidence", ["none", "symptom", "unlisted peer"])
def test_alert_does_not_reassure_while_tailscaled_does_not_know_the_peers_names(code, evidence):
    fleet = OwnerHarness()
    fleet.extra["a"] = {
        "dns": True,
        "tailscale": Tailscale(backend_state="Running"),
        "unprotected": (Unprotected(code=code),),
        "repair": Repair(symptom="no-peers" if evidence == "symptom" else ""),
    }
    if evidence == "unlisted peer":
        fleet.link_fields["a--b", "overlay"] = {"unlisted": True}
    fleet.cut("overlay", "a--b", "a--c")
    sent = "\n".join(fleet.collect_notifications(120))
    assert "Impact: " in sent
    assert ("No traffic is lost" in sent or "not urgent" in sent) is (evidence == "none")
