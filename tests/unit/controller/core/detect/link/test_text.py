"""Tests the wording for link outages, and for links that are not proven."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

import wording
from vagus_controller.core.detect.link import text
from vagus_controller.core.detect.link.detector import LinkDetector
from vagus_controller.core.detect.link.status import Confirmation, LinkStatus, MissingProof, Outage, ProofGap
from vagus_lab.offline.messages import FleetHarness, link


@pytest.fixture
def status() -> LinkStatus:
    """Return the status of an overlay link that node "a" reports as down and node "b" as degraded."""
    harness = FleetHarness("a", "b")
    harness.report("a", links=(link("b", state="down"),))
    harness.report("b", links=(link("a", state="degraded", reason="8% lost"),))
    return LinkDetector(harness.config).status(harness.fleet, ("a", "b"), "overlay", harness.now)


CONFIRMATIONS = {
    Confirmation.AGREES: "b agrees",
    Confirmation.AGREES_BY_PROBE: "a has the same report from b",
    Confirmation.SILENT: "b is silent",
    Confirmation.NEVER_ANSWERED: "b never had a reply",
    Confirmation.AWAITED: "waiting for b to confirm",
    Confirmation.NO_REPLY_SINCE: "b has had no reply since",
    Confirmation.SUSPECTS: "b suspects it",
    Confirmation.SEES_LOSS: "b sees it degraded: 8% lost",
    Confirmation.GETS_REPLIES: "b sees it degraded: a's probes or their replies are lost, but b's are not; "
    "look for a packet filter on one side",
}
PROOF_GAPS = {
    ProofGap.NEVER_REPORTED: "b never reported",
    ProofGap.OFFLINE: "b is offline",
    ProofGap.NO_LINK: "b reports no link to a over overlay",
    ProofGap.SILENT: "b has been silent for 5.1 s",
    ProofGap.NOT_UP: "b sees overlay degraded (8% lost)",
    ProofGap.NO_REPLY: "b never had a reply from a over overlay",
    ProofGap.OLD_REPLY: "b had its last reply over overlay 5.1 s ago (limit 5.0 s)",
}


@pytest.mark.parametrize("confirmation", Confirmation)
def test_explanation_of_an_outage_states_whether_the_other_end_agrees(
    status: LinkStatus, confirmation: Confirmation
) -> None:
    reason, _ = text.describe(replace(status, outage=Outage(0, confirmation)))
    assert reason.startswith(f"a {wording.SEES_DOWN} for ")
    assert reason.endswith(f"; {CONFIRMATIONS[confirmation]}")


@pytest.mark.parametrize("gap", ProofGap)
def test_explanation_of_an_unproven_link_states_which_node_lacks_which_evidence(
    status: LinkStatus, gap: ProofGap
) -> None:
    assert text.unproven(replace(status, missing=(MissingProof(1, gap, 5.1, 5.0),))) == PROOF_GAPS[gap]


def test_explanation_of_an_unproven_link_can_name_both_nodes(status: LinkStatus) -> None:
    missing = (MissingProof(0, ProofGap.OFFLINE), MissingProof(1, ProofGap.OFFLINE))
    assert text.unproven(replace(status, missing=missing)) == "a is offline; b is offline"
