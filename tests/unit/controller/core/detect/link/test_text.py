"""Tests the wording for link outages, and for links that are not proven."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from support import wording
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
    Confirmation.AGREES: wording.NO_REPLIES,
    Confirmation.AGREES_BY_PROBE: wording.NO_REPLIES,
    Confirmation.SILENT: "a gets no replies, and b is not reporting",
    Confirmation.NEVER_ANSWERED: "a gets no replies, and b has never had one",
    Confirmation.AWAITED: "a gets no replies, and b has not confirmed that yet",
    Confirmation.NO_REPLY_SINCE: "a gets no replies from b",
    Confirmation.SUSPECTS: "a gets no replies, and b has begun to miss them too",
    Confirmation.SEES_LOSS: "a gets no replies, and b loses packets",
    Confirmation.GETS_REPLIES: "a gets no replies although b does, so look for a one-sided packet filter",
}
PROOF_GAPS = {
    ProofGap.NEVER_REPORTED: "b has not reported yet",
    ProofGap.OFFLINE: "b is offline",
    ProofGap.NO_LINK: "b reports no link to a over the overlay",
    ProofGap.SILENT: "b has not reported for 5.1 s",
    ProofGap.NOT_UP: "b gets no replies from a",
    ProofGap.NO_REPLY: "b has never had a reply from a",
    ProofGap.OLD_REPLY: "b has had no reply from a for 5.1 s",
}


@pytest.mark.parametrize("confirmation", Confirmation)
def test_explanation_of_an_outage_states_whether_the_other_end_agrees(
    status: LinkStatus, confirmation: Confirmation
) -> None:
    reason, _ = text.describe(replace(status, outage=Outage(0, confirmation)))
    assert reason == CONFIRMATIONS[confirmation]


@pytest.mark.parametrize("gap", ProofGap)
def test_explanation_of_an_unproven_link_states_which_node_lacks_which_evidence(
    status: LinkStatus, gap: ProofGap
) -> None:
    assert text.unproven(replace(status, missing=(MissingProof(1, gap, 5.1, 5.0),))) == PROOF_GAPS[gap]


def test_explanation_of_an_unproven_link_can_name_both_nodes(status: LinkStatus) -> None:
    missing = (MissingProof(0, ProofGap.OFFLINE), MissingProof(1, ProofGap.OFFLINE))
    assert text.unproven(replace(status, missing=missing)) == "both ends are offline"
