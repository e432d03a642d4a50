"""Tests reloading the controller's configuration: which settings apply at once, and that state is kept."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from sim.engine.engine_harness import HOLD_S, ControllerHarness
from unit.controller.core.detect.load.load_harness import LoadHarness
from unit.controller.core.failover.policy_harness import DOWN, UP, PolicyHarness
from vagus_controller import config
from vagus_controller.config import Config, HealthRule
from vagus_controller.core.engine import TICK_S
from vagus_controller.settings.reload import plan
from vagus_controller.views.snapshot import EngineSnapshot
from vagus_lab.offline import messages as build

RUNNING = Config(fleet="f", name="c", mqtt=config.MqttConfig(brokers=()), fleet_key_file="/k")

RELOADABLE: dict[str, dict[str, Any]] = {
    "liveness.silent_intervals": {"liveness": config.LivenessConfig(silent_intervals=9.0)},
    "load.enter_per_core": {"load": config.LoadConfig(enter_per_core=3.0)},
    "health": {"health": (HealthRule(name="cpu"),)},
    "thresholds": {"thresholds": (config.Threshold(disk_used=0.9),)},
    "failover.mode": {"failover": config.FailoverConfig(mode="recommend")},
    "failover.damping.half_life_s": {"failover": config.FailoverConfig(damping=config.DampingConfig(half_life_s=9.0))},
    "failover.windows": {
        "failover": config.FailoverConfig(windows=(config.Window(at="* 03:00-04:00", reason="backup"),))
    },
    "drill.schedule": {"drill": config.DrillConfig(schedule="0 4 * * 0")},
    "report.mounts": {"report": config.ReportConfig(mounts=("/data",))},
    "notify.channel": {"notify": config.NotifyConfig(channel=(config.Channel(name="ops", url="json://x"),))},
    "heartbeat": {"heartbeat": config.HeartbeatConfig(url_file="/url")},
    "checks": {"checks": (config.CheckConfig(name="NAS", target="nas:445"),)},
    "log_level": {"log_level": "debug"},
}
NEEDS_RESTART: dict[str, dict[str, Any]] = {
    "fleet": {"fleet": "g"},
    "name": {"name": "d"},
    "mqtt.username": {"mqtt": config.MqttConfig(brokers=(), username="a")},
    "fleet_key_file": {"fleet_key_file": "/other"},
    "failover.quality.mode": {"failover": config.FailoverConfig(quality=config.QualityConfig(mode="auto"))},
    "nodes": {"nodes": ("a",)},
    "http.port": {"http": config.HttpConfig(port=1)},
    "http.oidc": {"http": config.HttpConfig(oidc=config.OidcConfig(issuer="i", client_id="c"))},
    "store.url": {"store": config.StoreConfig(url="sqlite:///x")},
    "history.max_mb": {"history": config.HistoryConfig(max_mb=1.0)},
    "join": {"join": config.JoinConfig(address="a", service_networks=(), backup_networks=())},
    "home_assistant.enabled": {"home_assistant": config.HomeAssistantConfig(enabled=True)},
}


@pytest.mark.parametrize("name", RELOADABLE)
def test_reloadable_setting_applies_without_a_restart(name: str) -> None:
    loaded = replace(RUNNING, **RELOADABLE[name])
    assert plan(RUNNING, loaded) == (loaded, (name,), ())


@pytest.mark.parametrize("name", NEEDS_RESTART)
def test_reload_lists_a_setting_that_needs_a_restart_and_does_not_apply_it(name: str) -> None:
    assert plan(RUNNING, replace(RUNNING, **NEEDS_RESTART[name])) == (RUNNING, (), (name,))


def test_every_config_section_is_classified_as_reloadable_or_not() -> None:
    sections = {name.partition(".")[0] for name in (*RELOADABLE, *NEEDS_RESTART)}
    assert sections == {field.name for field in msgspec.structs.fields(Config)}


def test_reload_states_which_settings_were_applied_and_which_need_a_restart() -> None:
    loaded = replace(RUNNING, http=config.HttpConfig(port=1), load=config.LoadConfig(exit_for_s=1.0))
    assert plan(RUNNING, loaded) == (replace(RUNNING, load=loaded.load), ("load.exit_for_s",), ("http.port",))


def test_shorter_failback_wait_also_applies_to_a_pair_that_is_already_waiting() -> None:
    harness = PolicyHarness(failback_hold_s=60.0)
    harness.report_both(DOWN)
    assert [decision.path for decision in harness.decide() if decision.moves] == ["backup"]
    for _ in range(10):
        harness.now += 1
        harness.report_both(UP)
        assert not [decision for decision in harness.decide() if decision.moves]
    harness.failover.reconfigure(replace(harness.failover.settings, failback_hold_s=5.0))
    harness.now += 1
    harness.report_both(UP)
    assert [decision.path for decision in harness.decide() if decision.moves] == ["overlay"]


def test_earlier_moves_count_against_a_reloaded_move_limit() -> None:
    harness = PolicyHarness(failback_hold_s=0.0)
    harness.report_both(DOWN)
    assert harness.decide()
    harness.failover.reconfigure(config.FailoverConfig(max_moves=1, failback_hold_s=0.0))
    for _ in range(5):
        harness.now += 1
        harness.report_both(UP)
        assert not [decision for decision in harness.decide() if decision.moves], "the only allowed move has been made"


def test_ongoing_load_spike_ends_when_a_reload_raises_the_threshold() -> None:
    machine = LoadHarness()
    machine.run(60.0, runnable=1)
    assert machine.run(20.0, runnable=14)[-1] == "spike"
    machine.detector.reconfigure(
        replace(RUNNING, load=config.LoadConfig(enter_per_core=8.0, exit_per_core=4.0, exit_for_s=4.0))
    )
    assert machine.run(10.0, runnable=14)[-1] == "normal"


def test_reload_keeps_the_controllers_knowledge_of_nodes_and_pairs() -> None:
    harness = ControllerHarness()
    harness.run(5)
    before = EngineSnapshot(harness.engine, harness.now).full_view()
    harness.engine.reconfigure(replace(harness.engine.config, failover=config.FailoverConfig(mode="recommend")))
    after = EngineSnapshot(harness.engine, harness.now).full_view()
    assert (before.mode, after.mode) == ("auto", "recommend")
    assert after.pairs == before.pairs
    assert after.nodes == before.nodes


def test_reload_changes_how_long_to_wait_for_the_other_end_to_confirm_an_outage() -> None:
    def state(confirm_within_s: float) -> str:
        harness = ControllerHarness()
        changed = config.FailoverConfig(confirm_within_s=confirm_within_s, failback_hold_s=HOLD_S)
        harness.engine.reconfigure(replace(harness.config, failover=changed))
        for _ in range(10):
            harness.now += TICK_S
            harness.report("b", "c")
            harness.cut("overlay", "a--b")
            harness.report("a")
            harness.dead.clear()
            harness.engine.tick(harness.now)
        return harness.pair("a--b").paths[0].verdict.state

    assert state(60.0) == "up", "the detector must wait for the other end's report"
    assert state(1.0) != "up"


def test_reload_changes_the_share_of_silent_nodes_at_which_the_controller_suspects_its_own_link() -> None:
    def observer(blind_share: float) -> str:
        harness = ControllerHarness()
        harness.engine.reconfigure(replace(harness.config, liveness=config.LivenessConfig(blind_share=blind_share)))
        for _ in range(60):
            harness.now += TICK_S
            harness.report("a")
            harness.engine.tick(harness.now)
        return EngineSnapshot(harness.engine, harness.now).full_view().observer.state

    assert (observer(0.6), observer(1.0)) == ("blind", "connected")


def test_controller_detects_load_with_the_reloaded_threshold() -> None:
    def load(enter_per_core: float) -> str:
        harness = ControllerHarness()
        harness.engine.reconfigure(replace(harness.config, load=config.LoadConfig(enter_per_core=enter_per_core)))
        for _ in range(60):
            harness.now += TICK_S
            harness.seq += 1
            busy = build.report("a", harness.seq, links=harness.links("a"), system=build.system(runnable=20))
            harness.receive("a", "report", busy)
            harness.engine.tick(harness.now)
        return next(
            node for node in EngineSnapshot(harness.engine, harness.now).full_view().nodes if node.name == "a"
        ).load.state

    assert (load(1.4), load(50.0)) == ("spike", "normal")
