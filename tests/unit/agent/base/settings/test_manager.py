"""Tests how a running agent updates its configuration when its file, or a setting from the controller, changes."""

from __future__ import annotations

import asyncio
import logging
from ipaddress import ip_address, ip_network
from pathlib import Path

import pytest
from msgspec.structs import replace

from support import wording
from vagus_agent.base.settings.loader import load, load_keys
from vagus_agent.base.settings.manager import ConfigManager
from vagus_agent.config import Config, Peer, ReportConfig
from vagus_protocol.messages import ReportSettings
from vagus_runtime.sdnotify import Notifier

SETTINGS = """
fleet = "f"
node = "austin"
addresses = ["10.99.0.1"]
keys_file = "{directory}/keys.toml"
state_dir = "{directory}"
mqtt.brokers = [{{ host = "127.0.0.1", port = 9 }}]
paths = [{{ name = "overlay", interface = "overlay0" }}]
peers = [{{ name = "berlin", addresses = ["10.99.0.2"] }}]
"""
TOKYO = Peer(name="tokyo", addresses=(ip_address("10.99.0.3"),))


class ManagerHarness:
    """A `ConfigManager` with real files, which records what the manager applies and publishes."""

    def __init__(self, directory: Path) -> None:
        self._directory, self._file = directory, directory / "agent.toml"
        self.write_keys("1")
        self.write_settings("")
        self.roster_peers: tuple[Peer, ...] = ()
        self.applied: list[Config] = []
        self.report_settings: list[ReportConfig] = []
        self.events: list[tuple[str, int]] = []
        config = load(self._file)
        self.manager = ConfigManager(
            self._file,
            config,
            load_keys(config),
            notifier=Notifier({}),
            reload_due=asyncio.Event(),
            add_dynamic_peers=lambda base: replace(base, peers=base.peers + self.roster_peers),
            apply=self._apply,
            apply_report=self.report_settings.append,
            publish=lambda text, level: self.events.append((text, level)),
        )

    async def _apply(self, config: Config) -> None:
        self.applied.append(config)

    def write_keys(self, digit: str) -> None:
        keys = self._directory / "keys.toml"
        keys.write_text(f'node = "{digit * 64}"\nprobe = "{"2" * 64}"\n')
        keys.chmod(0o600)

    def write_settings(self, extra: str) -> None:
        self._file.write_text(SETTINGS.format(directory=self._directory) + extra)

    def reload(self, extra: str = "") -> None:
        self.write_settings(extra)
        asyncio.run(self.manager.reload())

    def set_roster(self, *peers: Peer) -> None:
        self.roster_peers = peers
        asyncio.run(self.manager.update_peers())


@pytest.fixture
def agent(tmp_path: Path) -> ManagerHarness:
    return ManagerHarness(tmp_path)


def test_reload_applies_a_change_and_keeps_the_peers_from_the_controller(agent: ManagerHarness) -> None:
    agent.set_roster(TOKYO)
    agent.reload('site = "Texas"')
    assert agent.manager.config == agent.applied[-1]
    assert (agent.manager.config.site, agent.manager.config.peers[-1]) == ("Texas", TOKYO)
    assert agent.manager.file_peer_names == ["berlin"]


def test_reload_of_an_invalid_file_applies_nothing(agent: ManagerHarness) -> None:
    agent.reload('site = "Texas"\nunknown = 1')
    assert (agent.applied, agent.manager.config.site) == ([], "")
    assert [level for _, level in agent.events] == [logging.ERROR]


def test_reload_warns_that_new_keys_need_a_restart(agent: ManagerHarness) -> None:
    agent.write_keys("3")
    agent.reload()
    assert agent.applied == []
    assert agent.events[0] == (f"{wording.NEEDS_RESTART}: the keys in keys_file", logging.WARNING)


def test_each_change_to_the_node_list_is_applied_and_produces_one_event(agent: ManagerHarness) -> None:
    moved = replace(TOKYO, addresses=(ip_address("10.99.0.4"),))
    for peers in ((TOKYO,), (TOKYO,), (moved,), ()):
        agent.set_roster(*peers)
    assert len(agent.applied) == 3
    changes = [text.removeprefix("the fleet's roster changed: ") for text, _ in agent.events]
    assert changes == ["tokyo was added", "addresses of peers", "tokyo was removed"]


def test_new_pod_subnet_is_applied_without_an_event(agent: ManagerHarness) -> None:
    agent.set_roster(TOKYO)
    agent.set_roster(replace(TOKYO, prefixes=(ip_network("10.42.3.0/24"),)))
    assert (len(agent.applied), len(agent.events)) == (2, 1)


def test_report_settings_from_the_controller_apply_unless_the_file_overrides_them(agent: ManagerHarness) -> None:
    for _ in range(2):
        agent.manager.set_fleet_report(ReportSettings(interval_s=7.0))
    agent.reload("report.interval_s = 2.0")
    assert [settings.interval_s for settings in agent.report_settings] == [7.0, 2.0]


def test_interval_counts_as_set_even_at_its_default_value(agent: ManagerHarness) -> None:
    assert not agent.manager.is_set("steering", "recheck_s")
    agent.reload("steering.recheck_s = 30.0")
    assert agent.manager.is_set("steering", "recheck_s")
    assert not agent.manager.is_set("tailscale", "interval_s")
    agent.reload("")
    assert not agent.manager.is_set("steering", "recheck_s")
