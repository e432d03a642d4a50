"""Tests what the doctor says about restarts of tailscaled."""

from __future__ import annotations

import pytest

from vagus_agent.diagnostics.repair_checks import check_repair
from vagus_agent.repair.request import RepairAnswer
from vagus_protocol.messages import RestartOutcome


@pytest.mark.parametrize(
    ("answer", "state", "code"),
    [
        (None, "ok", ""),
        (RepairAnswer(attempts_left=2), "ok", ""),
        (RepairAnswer(RestartOutcome.LIMIT_REACHED), "note", "repair-limit-reached"),
        (RepairAnswer(RestartOutcome.UNCHECKED, "no socket"), "problem", "repair-unavailable"),
        (RepairAnswer(RestartOutcome.NOT_ALLOWED), "problem", "repair-unavailable"),
    ],
)
def test_repair_that_is_on_but_cannot_work_is_a_problem(answer: RepairAnswer | None, state: str, code: str) -> None:
    finding = check_repair(answer)
    assert (finding.state, finding.code) == (state, code)
