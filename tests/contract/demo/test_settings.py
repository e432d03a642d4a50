"""Tests the settings that the demo writes for its controller."""

from __future__ import annotations

import tomllib
from pathlib import Path

import msgspec
import pytest

from vagus_controller.config import HealthRule
from vagus_controller.core.detect.machine.rules import rules_of
from vagus_controller.settings.loader import validation_errors
from vagus_demo.settings import controller_toml


@pytest.mark.parametrize("subject", ["check:Photos", "/", "cpu", "clock", "chrony.service", "container:web", "power"])
def test_demo_ignores_the_faults_of_its_machine_but_not_its_checks(subject: str, tmp_path: Path) -> None:
    settings = tomllib.loads(controller_toml(tmp_path, ["berlin"], 1883, 8118))
    rules = msgspec.convert(settings["health"], list[HealthRule])
    assert not any(map(validation_errors, rules))
    assert rules_of(rules, "berlin", "Berlin").ignores(subject) is not subject.startswith("check:")
