"""Tests that a load spike keeps the best cause that was ever known, and that the history shows its programs."""

from __future__ import annotations

import pytest

from sim.engine.health_harness import Fault, HealthHarness, on_a
from vagus_controller.history.figures import scaled_values, unscale
from vagus_lab.offline import messages as build
from vagus_protocol.messages import Pressure, Process


def programs(**cores: float) -> tuple[Process, ...]:
    return tuple(Process(name=name, count=1, cpu=cpu, rss_bytes=1) for name, cpu in cores.items())


def load(**cores: float) -> Fault:
    return on_a(active_mean=20, runnable=20, cpu_user=0.97, busiest=programs(**cores))


STARVED = on_a(
    active_mean=20, runnable=20, busiest=(Process(name="transcode", count=16, running=16, cpu=0.2, rss_bytes=1),)
)
SHORT_OF_MEMORY = on_a(active_mean=20, runnable=20, psi_memory=Pressure(some=0.3, full=0.0))


@pytest.mark.parametrize(
    ("phases", "cause"),
    [
        ([load(), load(transcode=3.5)], "transcode"),
        ([load(), load(transcode=3.5), load()], "transcode"),
        ([load(k3s=0.6), load(transcode=3.5), load(cron=0.7)], "transcode"),
        ([load(), load(transcode=3.5), "restart", load()], "transcode"),
        ([load(), load(transcode=3.5), "restart", load(cron=0.7)], "transcode"),
        ([load(), "restart", load(), load(transcode=3.5)], "transcode"),
        ([load(), STARVED], "transcode"),
        ([load(), SHORT_OF_MEMORY, load()], "memory pressure"),
    ],
    ids=[
        "named late",
        "lost again",
        "minor programs",
        "restart",
        "minor after restart",
        "named after restart",
        "small share of the CPU",
        "memory",
    ],
)
def test_closed_incident_names_the_best_cause(phases: list, cause: str) -> None:
    harness = HealthHarness()
    harness.live(60)
    for phase in phases:
        harness.restart() if phase == "restart" else harness.live(60, phase)
    [brief] = harness.view.incidents
    harness.live(300)
    closed = harness.outbox.incident_views[brief.id]
    assert closed.state == "over"
    assert f"Likely cause: {cause}" in closed.why
    assert not closed.doubts
    assert "restart" in phases or cause in closed.troubles[0].reason


def test_history_has_the_busiest_programs_beside_the_configured_ones() -> None:
    system = build.system(processes=programs(k3s=0.25), busiest=programs(transcode=3.5, k3s=0.5))
    values = scaled_values(build.report("a", 1, system=system), None)
    charted = {key: unscale(key, value) for key, value in values.items() if key.startswith("process:")}
    assert charted == {"process:k3s": 0.25, "process:transcode": 3.5}
