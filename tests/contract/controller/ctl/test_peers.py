"""Tests `vagusctl nodes peers` against a real controller core."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from contract.api_harness import ApiServer
from contract.clients import CtlRunner
from contract.engine_operator import EngineOperator
from sim.engine.engine_harness import ControllerHarness


@pytest.fixture
def operator() -> EngineOperator:
    operator = EngineOperator()
    operator.harness = ControllerHarness()
    operator.harness.run(10)
    return operator


@pytest.fixture
def api_server(operator: EngineOperator, tmp_path: Path) -> Iterator[ApiServer]:
    with ApiServer(tmp_path / "vagus.db", operator) as server:
        yield server


def test_choice_of_peers_reaches_the_saved_state(operator: EngineOperator, ctl: CtlRunner) -> None:
    for choice, every_pair in (("all", True), ("few", False), ("some", False)):
        assert (ctl("nodes", "peers", choice).returncode == 0) is (choice != "some")
        saved = json.loads(operator.engine.dump_state(operator.harness.now))
        assert saved["orders"]["peering"].get("every_pair", False) is every_pair
