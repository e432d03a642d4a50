"""Tests when the guide for a new fleet shows, and when each of its steps counts as done."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from browser import incident_samples
from sim.engine.engine_harness import KEY, ControllerHarness
from vagus_controller.core.engine import Engine
from vagus_controller.models.records import DrillRequest
from vagus_controller.models.views import ChannelView, HeartbeatView
from vagus_controller.views.guide import Guide

NO_HEARTBEAT = HeartbeatView()


def channel_view(*, sent: int) -> ChannelView:
    return replace(incident_samples.channels()[0], sent=sent)


def new_guide(saves: list[bytes]) -> Guide:
    guide = Guide(saves.append)
    guide.restore(None, first_start=True)
    return guide


def done(guide: Guide) -> list[str]:
    return [step.code for step in guide.view().steps if step.done]


def test_guide_follows_the_fleet_and_ends_after_the_last_step() -> None:
    harness, guide = ControllerHarness(), new_guide([])
    guide.observe(harness.engine, [channel_view(sent=0)], HeartbeatView(state="fails"))
    view = guide.view()
    assert done(guide) == ["nodes"]
    assert view.active
    assert view.next == view.steps[1]

    harness.commands.drill(DrillRequest(scope="pair", target="a--b"), harness.now, who="ines")
    guide.observe(harness.engine, [channel_view(sent=1)], HeartbeatView(state="works"))
    assert done(guide) == ["nodes", "channel", "heartbeat"]

    harness.run(60)
    guide.observe(harness.engine, [], NO_HEARTBEAT)
    assert done(guide) == ["nodes", "channel", "heartbeat", "drill"]

    guide.on_survival_read()
    assert (guide.view().active, guide.view().next) == (False, None)


def test_forecast_without_nodes_does_not_count_and_a_standby_shows_no_guide() -> None:
    harness, guide = ControllerHarness(), new_guide([])
    guide.observe(Engine(harness.config, KEY, "s2", harness.outbox, harness.now), [], NO_HEARTBEAT)
    guide.on_survival_read()
    assert done(guide) == []
    assert not guide.view().active


def test_progress_and_hiding_survive_a_restart() -> None:
    saves: list[bytes] = []
    engine, guide = ControllerHarness().engine, new_guide(saves)
    guide.observe(engine, [channel_view(sent=1)], NO_HEARTBEAT)
    guide.close()
    for saved, active in ((saves[0], True), (saves[-2], True), (saves[-1], False)):
        restarted = Guide()
        restarted.restore(saved, first_start=False)
        restarted.observe(engine, [], NO_HEARTBEAT)
        assert restarted.view().active is active
        assert ("channel" in done(restarted)) is (saved != saves[0])


@pytest.mark.parametrize("saved", [None, b"{corrupt"])
def test_established_fleet_gets_no_guide(saved: bytes | None) -> None:
    guide = Guide()
    guide.restore(saved, first_start=False)
    guide.observe(ControllerHarness().engine, [], NO_HEARTBEAT)
    assert not guide.view().active
