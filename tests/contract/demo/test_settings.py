"""Tests the settings that the demo writes for its controller."""

from __future__ import annotations

import asyncio
import os
import sys
import tomllib
from pathlib import Path

import msgspec
import pytest

from contract.agent.collectors.canned_server import serving
from vagus_controller.config import HealthRule
from vagus_controller.core.detect.machine.rules import rules_of
from vagus_controller.settings.loader import validation_errors
from vagus_demo.settings import controller_toml, give_consent


@pytest.mark.parametrize("subject", ["check:Photos", "/", "cpu", "clock", "chrony.service", "container:web", "power"])
def test_demo_ignores_the_faults_of_its_machine_but_not_its_checks(subject: str, tmp_path: Path) -> None:
    settings = tomllib.loads(controller_toml(tmp_path, ["berlin"], 1883, 8118))
    rules = msgspec.convert(settings["health"], list[HealthRule])
    assert not any(map(validation_errors, rules))
    assert rules_of(rules, "berlin", "Berlin").ignores(subject) is not subject.startswith("check:")


TEXT_CHECK = """
import asyncio, sys
from vagus_agent.collectors.checks.ordered import run_order
from vagus_protocol.messages import CheckOrder
sys.exit(asyncio.run(run_order(CheckOrder(name="web", target=sys.argv[1]), "id")).reason or None)
"""


def test_demos_agents_may_search_a_private_page(tmp_path: Path) -> None:
    async def main() -> int:
        async with serving(b"HTTP/1.0 200 OK\r\n\r\nvagus") as server:
            argv = sys.executable, "-c", TEXT_CHECK, f"text+http://127.0.0.1:{server.port}/#vagus"
            return await (await asyncio.create_subprocess_exec(*argv, env=os.environ | give_consent(tmp_path))).wait()

    assert asyncio.run(main()) == 0
