"""Lets a simulated node run the previous release's prober and decisions."""

from __future__ import annotations

import sys
from importlib import import_module
from pathlib import Path
from types import ModuleType
from unittest.mock import patch

import msgspec

from sim.agent import SimAgent
from support import previous_release

_MODULES = ("core.engine", "failover.selector", "links.prober", "uplink.report")


def load(tree: Path) -> list[ModuleType]:
    """Import the previous agent beside the current one. Both use the current protocol package."""
    source = str(previous_release.extract(tree) / "agent")
    current = {name: sys.modules.pop(name) for name in list(sys.modules) if name.startswith("vagus_agent")}
    try:
        with patch.object(sys, "path", [source, *sys.path]):
            modules = [import_module(f"vagus_agent.{name}") for name in _MODULES]
            # msgspec resolves a struct's annotations once, through `sys.modules`.
            msgspec.json.Decoder(modules[1].SelectorState)
    finally:
        for name in [name for name in sys.modules if name.startswith("vagus_agent")]:
            del sys.modules[name]
        sys.modules.update(current)
    assert all(str(module.__file__).startswith(source) for module in modules)
    return modules


def restart(agent: SimAgent, modules: list[ModuleType]) -> None:
    engine, selector, prober, report = modules

    def create_core(config, links, _selector_type, **options):
        return engine.AgentCore(config, links, **options)

    agent.stop()
    agent.describe_link = report.describe_link
    with (
        patch.multiple("sim.agent", AgentCore=create_core, SelectorState=selector.SelectorState),
        patch("sim.links.Prober", prober.Prober),
    ):
        agent.start()
