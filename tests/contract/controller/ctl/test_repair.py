"""Tests `vagusctl repair` and its routes against a real controller core."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from contract.api_harness import ApiServer
from contract.clients import CtlRunner, assert_ctl_error
from contract.engine_operator import EngineOperator
from sim.engine.repair_harness import RepairHarness
from vagus_controller.core.repair.restarts import RECOVERY_S
from vagus_controller.models.records import RestartView
from vagus_protocol.messages import RestartOutcome


class RepairOperator(EngineOperator):
    """Lets enough virtual time pass for a restart to finish whenever a client asks for its state."""

    harness: RepairHarness

    def restarts(self) -> tuple[RestartView, ...]:
        self.harness.run(RECOVERY_S + 10)
        return super().restarts()


@pytest.fixture
def fleet() -> RepairHarness:
    fleet = RepairHarness()
    fleet.hang("a")
    fleet.run(10)
    return fleet


@pytest.fixture
def api_server(fleet: RepairHarness, tmp_path: Path) -> Iterator[ApiServer]:
    operator = RepairOperator()
    operator.harness = fleet
    with ApiServer(tmp_path / "vagus.db", operator) as server:
        yield server


def test_repair_waits_for_the_result(fleet: RepairHarness, ctl: CtlRunner) -> None:
    result = ctl("repair", "a", "--reason", "stuck again", COLUMNS="80")
    assert result.returncode == 0, result.stderr
    assert " ".join(result.stdout.split()).endswith("and Tailscale carries traffic again.")
    assert max(map(len, result.stdout.splitlines())) <= 80
    assert [entry.reason for entry in fleet.entries("restart", "a")] == ["stuck again"]


def test_repair_fails_if_the_node_refuses(fleet: RepairHarness, ctl: CtlRunner) -> None:
    fleet.answer_with = RestartOutcome.UNIT_STOPPED
    result = ctl("repair", "a", "--json")
    restart = json.loads(result.stdout)
    assert (result.returncode, restart["state"]) == (1, "refused")
    assert "systemctl start tailscaled" in restart["advice"]


def test_repair_explains_why_it_gives_no_order(fleet: RepairHarness, ctl: CtlRunner) -> None:
    fleet.set_repair("a", allowed=False)
    fleet.run(2)
    assert "no node 'z'" in assert_ctl_error(ctl("repair", "z"), 1)
    assert "--repair-tailscale" in assert_ctl_error(ctl("repair", "a"), 1)
    assert fleet.entries("restart") == []
