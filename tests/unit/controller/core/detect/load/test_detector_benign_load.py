"""Tests that build jobs and routine CPU steal do not count as load spikes unless they cause harm.

CPU steal is the time for which the host of a virtual machine gives its CPU to other guests.
"""

from __future__ import annotations

from typing import Any

import pytest

from unit.controller.core.detect.load.load_harness import LoadHarness
from vagus_controller.core.detect.load.detector import LoadDetector
from vagus_lab.offline.messages import config, link
from vagus_protocol.messages import Process

IDLE = {"cores": 2, "active_mean": 0.5, "load1": 0.5, "load5": 0.5, "load15": 0.5}
QUEUED = IDLE | {"active_mean": 15.0, "runnable": 15, "cpu_steal": 0.75}
DEGRADED = {"links": (link("b", state="degraded"),)}


def oversold_machine() -> LoadHarness:
    machine = LoadHarness()
    for _ in range(5):
        machine.run(600, **IDLE)
        assert "spike" in machine.run(30, **QUEUED)
    machine.run(600, **IDLE)
    return machine


def test_load_from_routine_cpu_steal_is_tolerated_for_a_while_even_after_a_controller_restart() -> None:
    machine = oversold_machine()
    saved, machine.detector = machine.detector.dump_state(machine.now), LoadDetector(config())
    assert not machine.detector.restore(saved, machine.now)
    assert "spike" not in machine.run(880, **QUEUED)
    assert "spike" in machine.run(40, **QUEUED)


@pytest.mark.parametrize("extra_metrics", [DEGRADED, {"cpu_iowait": 0.25}, {"cpu_steal": 0.4}, {"cpu_steal": 0.0}])
def test_load_on_a_vps_is_detected_quickly_if_it_does_harm_or_cpu_steal_cannot_explain_it(
    extra_metrics: dict[str, Any],
) -> None:
    assert "spike" in oversold_machine().run(6, **(QUEUED | extra_metrics))


def test_load_becomes_a_spike_if_it_continues_after_the_cpu_steal_has_ended() -> None:
    machine = oversold_machine()
    machine.run(100, **QUEUED)
    assert "spike" not in machine.run(40, **(QUEUED | {"cpu_steal": 0.0}))
    assert "spike" in machine.run(40, **(QUEUED | {"cpu_steal": 0.0}))


@pytest.mark.parametrize(
    ("extra_metrics", "spike"), [({}, False), (DEGRADED, True), ({"cpu_iowait": 0.3}, True), ({"runnable": 17}, True)]
)
def test_parallel_build_is_a_spike_only_if_harmful_or_excessive(extra_metrics: dict[str, Any], spike: bool) -> None:
    machine = LoadHarness()
    machine.run(60, cores=8, load1=1.0)
    assert ("spike" in machine.run(600, **({"cores": 8, "runnable": 14} | extra_metrics))) is spike


def test_load_spike_keeps_its_cause_while_it_decays() -> None:
    """Each new cause triggers a notification, so a fading spike must not appear to have a different cause."""
    machine = LoadHarness()
    machine.run(60)
    machine.run(120, runnable=25, load1=25.0, cpu_steal=0.6)
    for sample in range(60):
        verdict = machine.sample(load1=round(1 + 24 * 0.92 ** (sample * 2 // 5), 2))
        assert verdict.state == "normal" or verdict.facts.kinds == ("steal",)
    assert verdict.state == "normal"


@pytest.mark.parametrize(
    ("metrics", "tasks", "is_spike"),
    [
        ({}, (3, 6, 9, 12), False),
        ({"cpu_steal": 0.6}, (*[1] * 30, 3, 6, 9, 12), False),
        ({"cpu_steal": 0.6}, (3, 6, 9, 12), True),
        ({"cpu_steal": 0.6}, (*[1] * 30, 3, 6, *[9] * 15), True),
        ({}, (1, 1, 12), True),
        (DEGRADED, (3, 6, 9, 12), True),
        ({"busiest": (Process(name="ffmpeg", count=9, cpu=0.5, rss_bytes=1),)}, (3, 6, 9, 12), True),
    ],
    ids=[
        "starved",
        "steal came first",
        "load came with the steal",
        "never empties",
        "sudden",
        "harmful",
        "new process",
    ],
)
def test_first_burst_of_steal_is_a_spike_only_with_harm_or_a_sign_of_new_work(
    metrics: dict[str, Any], tasks: tuple[int, ...], is_spike: bool
) -> None:
    machine = LoadHarness()
    machine.run(60, **IDLE, cpu_user=0.2)
    for number in (*tasks, 12, 12):
        verdict = machine.sample(**(QUEUED | metrics | {"active_mean": float(number)}))
    assert (verdict.state == "spike") is is_spike
