"""Tests that a node's rules go when the node leaves the fleet, whichever way it leaves, and only then."""

from __future__ import annotations

import asyncio
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from sim.engine.engine_harness import KEY, NODES, ControllerHarness
from support.settings_under_test import make_settings_store
from vagus_controller.config import HealthRule, Threshold, Window
from vagus_controller.core.engine import Engine
from vagus_controller.joining.departures import Departures
from vagus_controller.settings.store import SettingsStore
from vagus_controller.settings.targets import unmatched_warnings


async def add_rules(store: SettingsStore, scope: Any, target: str) -> None:
    await store.set_health_rule(HealthRule(scope=scope, target=target, name="power"), who="ines")
    await store.set_threshold(Threshold(scope=scope, target=target, disk_used=0.5), who="ines")
    await store.add_window(Window(scope=scope, target=target, at="sun 02:00-04:00", reason="backup"), who="ines")
    await store.mute(scope, target, 3600, who="ines")


class FleetWithRules:
    """The nodes a, b and c, each with rules, a pause and a pinned pair. The settings file has a rule for c too."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.harness = folder, ControllerHarness()
        self.joiner: Any = SimpleNamespace(names=NODES, is_loaded=True)
        self.file_rule = HealthRule(scope="node", target="c", name="heat")
        self.store = make_settings_store(folder)
        for pair in ("a--b", "a--c"):
            self.harness.commands.switchover(pair, "backup", self.harness.now, who="ines", reason="")
            self.harness.run(3)
        for node in NODES:
            asyncio.run(add_rules(self.store, "node", node))
            self.harness.commands.pause("node", node, self.harness.now, who="ines", reason="", for_s=3600)
        asyncio.run(add_rules(self.store, "site", "c"))

    def restart(self, *, listed: tuple[str, ...] = (), removed: tuple[str, ...] = ()) -> Departures:
        """Restart the controller. Only the nodes a and b announce themselves."""
        harness, now = self.harness, self.harness.now
        config = replace(harness.config, nodes=listed, health=(self.file_rule,))
        saved = harness.engine.dump_state(now)
        harness.engine = Engine(config, KEY, "s2", harness.outbox, now, removed=removed)
        assert harness.engine.restore(saved, now) == ""
        receive = harness.receive
        harness.receive = lambda node, leaf, message: None if node == "c" else receive(node, leaf, message)
        harness.connect()
        harness.run(10, answering=False)
        self.store = make_settings_store(self.folder, file_config=config)
        return Departures(harness.engine, self.joiner, self.store)

    def named_after(self, departures: Departures) -> list[set[str]]:
        """Return the nodes that the stored settings, the pauses and the pinned pairs name after a tick."""

        async def tick() -> None:
            departures.tick(self.harness.now)
            await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})

        asyncio.run(tick())
        engine = self.harness.engine
        pinned = {node for pair in engine.failover.intents for node in pair}
        return [make_settings_store(self.folder).named_nodes, {pause.target for pause in engine.pauses.active}, pinned]


@pytest.fixture
def fleet(tmp_path: Path) -> FleetWithRules:
    return FleetWithRules(tmp_path)


def test_removed_node_loses_its_rules_but_not_those_of_its_site_or_the_settings_file(fleet: FleetWithRules) -> None:
    fleet.joiner.names = ("a", "b")
    assert fleet.named_after(fleet.restart(removed=("c",))) == [{"a", "b"}] * 3
    config = fleet.store.config
    assert [rule for rule in config.health if rule.target == "c"] == [
        fleet.file_rule,
        HealthRule(scope="site", target="c", name="power"),
    ]
    assert unmatched_warnings(replace(config, health=config.health[1:]), {"a": "c", "b": "c"}) == []


def test_node_that_was_taken_off_the_list_in_the_settings_file_loses_its_rules(fleet: FleetWithRules) -> None:
    fleet.joiner.names = ()
    assert fleet.named_after(fleet.restart(listed=("a", "b"))) == [{"a", "b"}] * 3


def test_node_whose_join_line_expired_unused_loses_its_rules(fleet: FleetWithRules) -> None:
    departures = fleet.restart()
    fleet.joiner.names = ("a", "b")
    assert fleet.named_after(departures)[:2] == [{"a", "b"}] * 2


@pytest.mark.slow
@pytest.mark.parametrize(
    ("listed", "joined", "is_loaded"),
    [((), (), True), (NODES, (), True), (("a", "b"), ("c",), True), (("a", "b"), (), False)],
    ids=["no list", "listed", "joined", "unreadable nodes.json"],
)
def test_node_that_is_absent_while_its_hardware_is_replaced_keeps_its_rules(
    fleet: FleetWithRules, listed: tuple[str, ...], joined: tuple[str, ...], is_loaded: bool
) -> None:
    fleet.joiner.names, fleet.joiner.is_loaded = joined, is_loaded
    assert fleet.named_after(fleet.restart(listed=listed)) == [set(NODES)] * 3
