"""Tests how often the probe measures, and what it adds to the reports."""

from __future__ import annotations

import asyncio
import pickle
from contextlib import suppress

import msgspec
import pytest

from unit.agent.usage.usage_machine import MB
from vagus_agent.base.schedule import ticks
from vagus_agent.usage import cgroups
from vagus_agent.usage import probe as probe_module
from vagus_agent.usage.probe import UsageProbe
from vagus_protocol.messages import MAX_SPAN_S, MAX_USAGE_ROWS, Report, System, Usage, UsageRow


@pytest.fixture
def probe(machine):
    return UsageProbe(machine, str(machine.root))


def report(used_mb: int = 200) -> Report:
    memory = {"memory_bytes": 1000 * MB, "memory_available_bytes": (1000 - used_mb) * MB}
    system = System(cores=4, load1=0, load5=0, load15=0, uptime_s=1000, **memory)
    return Report(v=1, node="tokyo", session="a", seq=1, boot_id="b", interval_s=10, system=system)


def measure(probe: UsageProbe, *times: float) -> Usage | None:
    for now in times:
        asyncio.run(probe.measure(now))
    return probe.latest


def test_rates_need_two_readings_that_are_not_too_far_apart(probe):
    times = (0, 60, 61 + MAX_SPAN_S, 69 + MAX_SPAN_S)
    assert [(usage := measure(probe, now)) and usage.span_s for now in times] == [None, 60, None, 8]


def test_each_measurement_is_sent_once_to_the_same_receivers(probe):
    def age_s(receivers: str, now: float) -> float | None:
        usage = probe.without_repeats(probe.add_to_report(report(), now), receivers, now).usage
        return usage and usage.age_s

    measure(probe, 0, 60)
    assert [age_s("vps", 62), age_s("vps", 72), age_s("standby", 82)] == [2, None, 22]
    measure(probe, 120)
    assert age_s("standby", 121) == 1


def test_growth_names_the_workload(machine, probe):
    for now, size in ((0, 10), (60, 610)):
        machine.cgroup("system.slice/leak.service", memory=size * MB)
        probe.add_to_report(report(190 + size), now)
        usage = measure(probe, now)
    assert (usage.total.memory_bytes, usage.growth.name, usage.growth.by_bytes) == (800 * MB, "leak.service", 600 * MB)


@pytest.mark.parametrize(
    ("frugal", "prefix", "rows"), [(False, "", MAX_USAGE_ROWS), (True, "", 20), (False, "x" * 90, 30)]
)
def test_report_keeps_the_largest_by_each_figure(machine, probe, monkeypatch, frugal, prefix, rows):
    def row(number: int, *figures: float) -> UsageRow:
        return UsageRow(f"{prefix}{number:010}", *figures)

    busy, writer = row(1000, 2.0, 1, 0), row(1001, 0.0, 1, 9000)
    found = [busy, writer, *(row(number, 0.0, MB + number, 0) for number in range(1000))]
    monkeypatch.setattr(probe_module.UsageMeter, "measure", lambda *_: (machine.total, found))
    probe.set_frugal(frugal=frugal)
    usage = msgspec.json.decode(msgspec.json.encode(measure(probe, 0, 60)), type=Usage)
    assert set(usage.workloads) == {busy, writer, *found[2 - rows :]}


@pytest.mark.parametrize("has_cgroups", [False, True])
def test_thousand_short_lived_containers_leave_nothing_behind(machine, probe, monkeypatch, has_cgroups):
    sizes = []
    for minute in range(5):
        keys = {pid: f"{pid:012x}".ljust(64, "0") for pid in range(1000 + 200 * minute, 1200 + 200 * minute)}
        machine.containers = {} if has_cgroups else keys
        # Real folders would make this test slow.
        found = [cgroups.Cgroup("container", key, f"{machine.root}/{key}", pid) for pid, key in keys.items()]
        monkeypatch.setattr(cgroups, "find", lambda _, found=found: found * has_cgroups)
        machine.process(min(keys), 1)
        measure(probe, minute * 60)
        sizes.append(len(pickle.dumps((probe._meter, probe._growth))))
    assert sizes[-1] < 1.05 * sizes[1]
    assert len(probe.latest.workloads) <= MAX_USAGE_ROWS


@pytest.mark.parametrize(
    ("frugal", "used_mb", "expected"),
    [(False, 250, [0, 10, 36, 96]), (True, 250, [0, 10, 576, 1176]), (True, 400, [0, 10, 20, 576])],
)
def test_frugal_node_measures_less_often_unless_its_memory_jumps(
    machine, probe, monkeypatch, frugal, used_mb, expected
):
    now, times = [0.0], []

    async def refresh() -> None:
        times.append(now[0])
        if len(times) == len(expected):
            raise asyncio.CancelledError

    async def wait_until(wakeup: ticks.Wakeup, deadline: float) -> None:
        probe.add_to_report(report(used_mb if len(times) > 1 else 200), now[0])
        now[0] = now[0] if wakeup._is_set else deadline

    machine.refresh = refresh
    for module in (ticks, probe_module):
        monkeypatch.setattr(module, "monotonic", lambda: now[0])
    monkeypatch.setattr(probe_module, "time", lambda: 1_800_000_025 + now[0])
    monkeypatch.setattr(ticks, "ORIGIN", 0.0)
    monkeypatch.setattr(ticks.Wakeup, "wait_until", wait_until)
    probe.set_frugal(frugal=frugal)
    with suppress(asyncio.CancelledError):
        asyncio.run(probe.run())
    assert times == expected
