"""Tests that load spikes are detected within seconds, with their cause and without false alarms."""

from __future__ import annotations

import math
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from support import wording
from unit.controller.core.detect.load.load_harness import LoadHarness
from vagus_controller.core.detect.load.facts import SpikeCause
from vagus_controller.core.detect.verdict import LoadFacts
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.models.records import Severity
from vagus_lab.offline.messages import config, goodbye, link, presence, report
from vagus_protocol.messages import DiskIo, Pressure, Process, Relay, Throttling


def test_heavy_load_on_a_pi_is_detected_within_seconds() -> None:
    machine = LoadHarness()
    assert set(machine.run(60.0, runnable=1)) == {"normal"}
    started = machine.now
    while machine.sample(runnable=25, processes=(Process(name="tailscaled", count=1, cpu=1.8, rss_bytes=1),)).state == (
        "normal"
    ):
        assert machine.now - started <= 10.0
    assert machine.now - started <= 6.0
    verdict = machine.verdict
    assert verdict is not None
    assert verdict.severity is Severity.WARNING
    assert verdict.facts.load == pytest.approx(25, abs=0.5)
    assert machine.causes == (SpikeCause("process", processes=("tailscaled",), cores=(1.8,)),)


def test_spike_reason_compares_the_load_with_the_usual_load() -> None:
    machine = LoadHarness()
    machine.run(60.0, runnable=1)
    machine.run(6.0, runnable=25, processes=(Process(name="tailscaled", count=1, cpu=1.8, rss_bytes=1),))
    assert machine.verdict is not None
    assert machine.verdict.reason == (
        "25 tasks are running or waiting (normally 1), and the node has 4 cores. "
        "Likely cause: CPU use by tailscaled (1.8 cores)"
    )


def test_spike_reason_says_that_the_spike_is_ending_once_the_load_has_dropped() -> None:
    machine = LoadHarness()
    machine.run(60.0, runnable=1)
    machine.run(20.0, runnable=25)
    verdicts = [machine.sample(runnable=1) for _ in range(30)]
    last = [verdict for verdict in verdicts if verdict.state == "spike"][-1]
    assert last.facts.subsiding
    assert last.reason.startswith("the spike is ending, with ")


def test_spike_ends_soon_after_the_load_drops() -> None:
    machine = LoadHarness()
    machine.run(30.0)
    assert machine.run(600.0, runnable=25)[-1] == "spike"
    after = machine.run(60.0, runnable=1)
    assert after.index("normal") <= 12
    assert after[-1] == "normal"
    assert "spike" not in after[after.index("normal") :]


@pytest.mark.slow
def test_long_spike_is_reported_for_as_long_as_it_lasts() -> None:
    machine = LoadHarness()
    machine.run(30.0)
    assert set(machine.run(6 * 3600.0, runnable=25)[5:]) == {"spike"}


def test_state_does_not_flap_while_the_load_hovers_near_the_threshold() -> None:
    machine = LoadHarness()
    machine.run(30.0)
    states = machine.run(30.0, runnable=12) + machine.run(300.0, runnable=6)
    assert states[-1] == "spike"
    assert states.count("normal") == states.index("spike")


@pytest.mark.slow
def test_two_second_load_peak_each_hour_is_not_a_spike() -> None:
    machine = LoadHarness()
    states = []
    for _ in range(24):
        states += machine.run(3598.0, runnable=1)
        states += machine.run(2.0, runnable=25)
    assert set(states) == {"normal"}


def test_eight_tasks_on_one_core_are_a_spike_but_three_are_not() -> None:
    machine = LoadHarness()
    assert set(machine.run(600.0, cores=1, runnable=0, load1=0.5, load5=0.5, load15=0.5)) == {"normal"}
    assert set(machine.run(60.0, cores=1, runnable=3)) == {"normal"}
    assert machine.run(10.0, cores=1, runnable=8)[-1] == "spike"
    assert machine.verdict is not None
    assert machine.verdict.facts.load == pytest.approx(8, abs=0.5)


@pytest.mark.slow
def test_steadily_busy_machine_is_not_in_a_spike() -> None:
    """The first machine is already busy in its first report.

    The second machine becomes busy later, which stays a spike.
    """
    steady = LoadHarness()
    assert set(steady.run(7200.0, runnable=10, load15=10.0)) == {"normal"}
    later = LoadHarness()
    later.run(60.0)
    assert later.run(4 * 3600.0, runnable=9)[-1] == "spike"


def test_extreme_load_present_at_controller_start_is_a_spike() -> None:
    machine = LoadHarness()
    assert machine.run(10.0, runnable=25, load15=25.0)[-1] == "spike"


def test_moderate_spike_at_controller_start_is_found_from_load_averages() -> None:
    """This load could be normal for some machines.

    It counts as a spike because the 1-minute average is far above the 15-minute average.
    """
    machine, steady = LoadHarness(), LoadHarness()
    assert machine.run(30.0, runnable=10, load1=9.6, load15=1.5)[-1] == "spike"
    assert set(steady.run(3600.0, runnable=8, load1=8.0, load15=7.5)) == {"normal"}


def test_spike_that_ends_as_the_controller_starts_does_not_hide_the_next_one() -> None:
    machine = LoadHarness()
    machine.run(60.0, runnable=1, load1=30.0, load15=8.0)
    machine.run(600.0, runnable=1, load1=1.0, load15=6.0)
    assert machine.run(28.0, runnable=10, load15=4.0)[-1] == "spike"
    assert machine.run(60.0, runnable=1, load15=4.0)[-1] == "normal"


def test_agents_sharing_a_kernel_do_not_cause_a_false_spike() -> None:
    """Four agents on one machine sample at the same moment, so each sees the others as running tasks."""
    machine = LoadHarness()
    metrics = {"cores": 2, "load15": 1.0, "runnable": 3}
    machine.run(24.0, **metrics, active_mean=9.0, load1=3.0)
    states = [machine.sample(**metrics, active_mean=3.2 - index % 3 * 0.3, load1=1.2).state for index in range(450)]
    assert set(states[20:]) == {"normal"}


def test_spike_with_fluctuating_task_count_is_detected() -> None:
    machine = LoadHarness()
    machine.run(30.0)
    states = []
    for index in range(10):
        states.append(machine.sample(runnable=1 if index % 4 == 2 else 20).state)
    assert "spike" in states


def test_more_load_is_tolerated_right_after_a_boot() -> None:
    """A minute of 20 tasks after a boot is ignored. A higher or longer load is reported within three minutes."""

    def booted(tasks: int, duration_s: int) -> tuple[list[str], LoadHarness]:
        machine = LoadHarness()
        metrics = {"load1": 0.5, "load5": 0.2, "load15": 0.1}
        counts = [tasks if second < duration_s else 1 for second in range(20, 300, 2)]
        states = [
            machine.sample(runnable=count, uptime_s=20.0 + 2 * index, **metrics).state
            for index, count in enumerate(counts)
        ]
        return states, machine

    assert set(booted(20, 80)[0]) == {"normal"}
    after = [20 + 2 * booted(tasks, 300)[0].index("spike") for tasks in (10, 16, 25, 40)]
    assert after == sorted(after, reverse=True)
    assert after[0] < 180
    assert after[1] <= 130
    assert after[3] <= 30


def test_load_from_before_a_reboot_does_not_count_towards_a_spike() -> None:
    machine = LoadHarness()
    machine.run(30.0)
    machine.run(2.0, runnable=25)
    assert machine.sample(runnable=25, uptime_s=9.0).state == "normal"
    assert set(machine.run(30.0, runnable=25, uptime_s=20.0)) == {"normal"}


# --- Controller restarts ---------------------------------------------------------------------------------------------


def restart_detector(machine: LoadHarness, later_s: float = 10.0) -> LoadHarness:
    after = LoadHarness()
    after.now, after.seq = machine.now + later_s, machine.seq
    assert after.detector.restore(machine.detector.dump_state(machine.now), after.now) == ""
    return after


@pytest.mark.parametrize("into_s", [10.0, 120.0, 600.0])
def test_ongoing_spike_is_reported_again_after_controller_restart(into_s: float) -> None:
    machine = LoadHarness()
    machine.run(3600.0, runnable=1)
    assert machine.run(into_s, runnable=16)[-1] == "spike"
    after = restart_detector(machine)
    assert after.sample(runnable=16, load5=16.0, load15=12.0).state == "spike"
    assert after.run(60.0, runnable=1)[-1] == "normal"
    assert restart_detector(machine).sample(runnable=1).state == "normal"


@pytest.mark.slow
def test_lasting_load_stays_a_spike_despite_missed_reports_or_a_controller_restart() -> None:
    machine = LoadHarness()
    machine.run(3600.0, runnable=1)
    assert machine.run(60.0, runnable=9)[-1] == "spike"
    machine.sample(step=60.0, runnable=9)
    for candidate in (machine, restart_detector(machine)):
        assert set(candidate.run(7200.0, runnable=9)) == {"spike"}


@pytest.mark.slow
def test_usual_load_of_a_node_is_remembered_across_controller_restarts() -> None:
    machine = LoadHarness()
    for _ in range(5):
        machine.run(3540.0, runnable=6)
        machine.run(60.0, runnable=13)
    machine.run(3540.0, runnable=6)
    after = restart_detector(restart_detector(machine), 10.0)
    metrics = {"load1": 1.0, "load5": 1.0, "load15": 1.0}
    assert set(after.run(40.0, runnable=13, **metrics)) == {"normal"}
    new = LoadHarness()
    new.now = after.now
    assert new.run(40.0, runnable=13, **metrics)[-1] == "spike"


def test_hourly_load_pattern_is_forgotten_when_the_clock_resets() -> None:
    machine = LoadHarness()
    for _ in range(5):
        machine.run(3540.0, runnable=1)
        machine.run(60.0, runnable=8)
    machine.run(3540.0, runnable=1)
    assert set(restart_detector(machine).run(40.0, runnable=8)) == {"normal"}
    assert restart_detector(machine, -machine.now + 3600.0 * 2 + 940.0).run(40.0, runnable=8)[-1] == "spike"


def test_damaged_record_of_a_nodes_usual_load_is_reported_and_discarded() -> None:
    machine = LoadHarness()
    assert machine.detector.restore(b'{"at": 1, "nodes": {"pi": [1]}}', 5.0)
    assert machine.detector.restore(b'{"at": 1, "nodes": {"pi": [0.5, "AAAA"]}}', 5.0) == ""
    assert machine.run(10.0, runnable=25)[-1] == "spike"


@pytest.mark.parametrize("since_s", [5, 60, 300, 900])
def test_ongoing_spike_is_detected_without_a_saved_baseline(since_s: int) -> None:
    """The spike of 16 extra tasks began `since_s` seconds ago. The load before it can be derived from the averages."""
    load1, load5, load15 = (0.5 + 16 * (1 - math.exp(-since_s / tau)) for tau in (60, 300, 900))
    machine = LoadHarness()
    assert machine.run(8.0, runnable=17, load1=load1, load5=load5, load15=load15)[-1] == "spike"


def test_spike_is_detected_from_the_load_average_if_task_counts_are_missing() -> None:
    machine = LoadHarness()
    load1 = 1.0
    machine.run(60.0, runnable=None, blocked=None, load1=load1)
    states = []
    for second in range(0, 20, 2):
        if second % 4 == 0:  # The real kernel updates load1 every 5 s.
            load1 = load1 * math.exp(-5 / 60) + 25.0 * (1 - math.exp(-5 / 60))
        states.append(machine.sample(runnable=None, blocked=None, load1=round(load1, 2)).state)
    assert "spike" in states
    for _ in range(60):
        load1 = load1 * math.exp(-2 / 60)
        states.append(machine.sample(runnable=None, blocked=None, load1=round(load1, 2)).state)
    assert states[-1] == "normal"


def test_single_jump_in_the_load_average_is_not_a_spike() -> None:
    """A brief burst of 25 tasks raises the 1-minute load average by 2.0 in one of the kernel's updates.

    The next reports repeat that value until the kernel's next update, and must not count as further high load.
    """
    machine = LoadHarness()
    machine.run(60.0, runnable=None, blocked=None, load1=1.0)
    jumped = 1.0 * math.exp(-5 / 60) + 25.0 * (1 - math.exp(-5 / 60))
    states = [machine.sample(runnable=None, blocked=None, load1=jumped).state for _ in range(3)]
    states += [
        machine.sample(runnable=None, blocked=None, load1=jumped * math.exp(-2 * index / 60)).state
        for index in range(1, 30)
    ]
    assert set(states) == {"normal"}


def test_load_during_a_spike_does_not_raise_the_baseline() -> None:
    machine = LoadHarness()
    machine.run(60.0)
    machine.run(900.0, runnable=40)
    machine.run(60.0)
    assert machine.run(40.0, runnable=14)[-1] == "spike"


def test_gap_between_reports_does_not_count_as_high_load() -> None:
    machine = LoadHarness()
    machine.run(30.0)
    machine.sample(runnable=25)
    assert machine.sample(step=60.0, runnable=25).state == "normal"
    assert machine.run(6.0, runnable=25)[-1] == "spike"


def test_load_state_is_unknown_without_system_metrics() -> None:
    machine = LoadHarness()
    machine.run(30.0)
    machine.run(20.0, runnable=25)
    verdict = machine.detector.on_report("pi", report("pi", 999), machine.now + 2.0)
    assert (verdict.state, verdict.severity) == ("unknown", Severity.UNKNOWN)
    assert machine.sample(runnable=1).state == "normal"


def test_first_metrics_of_a_node_set_its_usual_load_even_if_they_arrive_late() -> None:
    machine = LoadHarness()
    machine.detector.on_report("pi", report("pi", 0), machine.now)
    assert set(machine.run(600.0, runnable=8, load1=8.0, load5=8.0, load15=8.0)) == {"normal"}


def test_spike_is_unknown_while_the_reporting_agent_is_stopped() -> None:
    machine = LoadHarness()
    machine.run(30.0)
    assert machine.run(20.0, runnable=25)[-1] == "spike"
    machine.detector.pop_updates()
    fleet = Fleet(config())
    fleet.on_presence(presence("pi"), machine.now)
    machine.detector.on_presence(fleet.nodes["pi"], machine.now)
    assert machine.detector.pop_updates() == []
    fleet.on_presence(goodbye("pi"), machine.now)
    machine.detector.on_presence(fleet.nodes["pi"], machine.now)
    (verdict,) = machine.detector.pop_updates()
    assert (verdict.state, verdict.reason) == ("unknown", wording.AGENT_STOPPED)
    assert machine.detector.causes == {}
    machine.detector.on_presence(fleet.nodes["pi"], machine.now + 2.0)
    machine.detector.on_presence(None, machine.now + 2.0)
    assert machine.detector.pop_updates() == []
    # The agent returns, and the load is still high.
    assert machine.sample(runnable=25).state == "spike"
    assert machine.run(10.0, runnable=25)[-1] == "spike"


BUSY = Pressure(some=0.6, full=0.3)


@pytest.mark.parametrize(
    ("metrics", "expected"),
    [
        ({}, "CPU"),
        ({"processes": (Process(name="etcd", count=1, cpu=0.1, rss_bytes=1),)}, "vagus does not monitor"),
        ({"processes": (Process(name="etcd", count=1, cpu=2.5, rss_bytes=1),)}, "CPU use by etcd (2.5 cores)"),
        ({"throttling": Throttling(undervoltage=True)}, "under-voltage"),
        ({"throttling": Throttling(throttled=True), "temperature_c": 85.2}, "CPU throttling at 85 °C"),
        ({"psi_io": BUSY, "disk_io": (DiskIo(device="sda", busy=0.2), DiskIo(device="mmcblk0", busy=0.97))}, "mmcblk0"),
        ({"cpu_iowait": 0.4}, "I/O"),
        ({"runnable": 2, "blocked": 23}, "I/O"),
        (
            {"disk_io": (DiskIo(device="sda", busy=0.99, await_s=1.44),), "blocked": 30},
            "sda is 99% busy, a request takes 1.4 s",
        ),
        ({"disk_io": (DiskIo(device="sda", busy=1.0),), "blocked": 30}, "sda is 100% busy and completes no requests"),
        (
            {"runnable": 1, "blocked": 23, "disk_io": (DiskIo(device="sda", busy=0.02),)},
            "23 tasks are blocked, but no disk is busy",
        ),
        ({"busiest": (Process(name="ffmpeg", count=4, cpu=3.4, rss_bytes=1),)}, "CPU use by ffmpeg (3.4 cores)"),
        ({"psi_memory": BUSY}, "memory pressure"),
        ({"memory_bytes": 4 << 30, "memory_available_bytes": 50 << 20}, "memory pressure"),
        ({"cpu_steal": 0.35}, "the host takes 35%"),
    ],
)
def test_spike_reason_names_the_cause_shown_by_the_metrics(metrics: dict[str, Any], expected: str) -> None:
    machine = LoadHarness()
    machine.run(30.0)
    machine.run(10.0, **({"runnable": 25} | metrics))
    assert machine.verdict is not None
    assert machine.verdict.state == "spike"
    assert expected in machine.verdict.reason.split(": ", 1)[1]


def test_past_undervoltage_is_not_named_as_spike_cause() -> None:
    machine = LoadHarness()
    machine.run(10.0, runnable=25, throttling=Throttling(undervoltage_since_boot=True, throttled_since_boot=True))
    assert machine.causes == (SpikeCause("cpu", 0),)


def test_throttling_is_named_as_the_main_cause_only_if_it_began_before_the_spike() -> None:
    hot = Throttling(throttled=True)
    k3s = (Process(name="k3s", count=1, cpu=3.5, rss_bytes=1),)
    after, before = LoadHarness(), LoadHarness()
    for machine in (after, before):
        machine.run(60.0)
    before.run(30.0, throttling=hot)
    after.run(20.0, runnable=25, processes=k3s)
    before.run(20.0, runnable=25, processes=k3s, throttling=hot)
    for machine in (after, before):
        machine.sample(runnable=25, processes=k3s, throttling=hot)
    process, throttled = SpikeCause("process", processes=("k3s",), cores=(3.5,)), SpikeCause("throttled")
    assert after.causes == (process, throttled)
    assert before.causes == (throttled, process)


def test_spike_with_many_tcp_retransmissions_names_the_relayed_link_as_a_cause() -> None:
    machine = LoadHarness()
    sent, retransmits = 1000, 10
    verdict = machine.sample(runnable=1, tcp_segments=sent, tcp_retransmits=retransmits)
    for index in range(40):
        sent, retransmits = sent + 2000, retransmits + (600 if index > 20 else 1)
        links = (link("tokyo-1", relay=Relay.DERP),)
        metrics = {"tcp_segments": sent, "tcp_retransmits": retransmits, "links": links}
        verdict = machine.sample(runnable=25 if index > 20 else 1, **metrics)
    cause = verdict.reason.split(": ", 1)[1]
    assert cause.startswith(
        "TCP retransmissions (300 segments per second), while the link to tokyo-1 over overlay is relayed (derp)"
    )


def test_small_share_of_retransmissions_is_not_a_spike_cause() -> None:
    machine = LoadHarness()
    for index in range(30):
        machine.sample(runnable=25 if index > 20 else 1, tcp_segments=100_000 * index, tcp_retransmits=100 * index)
    assert machine.causes == (SpikeCause("cpu", 0),)


def test_average_task_count_is_preferred_to_a_single_sample() -> None:
    machine = LoadHarness()
    machine.run(60.0, active_mean=1.0)
    # `runnable` is sampled at a moment when many timers fire, so it overstates the load.
    assert set(machine.run(60.0, runnable=9, active_mean=1.5)) == {"normal"}
    assert machine.run(10.0, runnable=9, active_mean=1.5)[-1] == "normal"
    assert machine.run(10.0, runnable=1, active_mean=25.0)[-1] == "spike"


def test_tasks_in_uninterruptible_sleep_are_detected_from_the_load_average() -> None:
    """No task runs or waits for a disk, but load1 rises because 16 tasks are in uninterruptible sleep."""
    machine = LoadHarness()
    load1, states = 0.5, []
    for second in range(0, 240, 2):
        if second % 5 in (0, 1) and second:
            load1 = load1 * math.exp(-5 / 60) + (16.5 if second > 120 else 0.5) * (1 - math.exp(-5 / 60))
        states.append(
            machine.sample(runnable=0, load1=round(load1, 2), disk_io=(DiskIo(device="sda", busy=0.0),)).state
        )
    assert set(states[:60]) == {"normal"}
    assert "spike" in states[60:80]
    assert [cause.kind for cause in machine.causes] == ["blocked"]


def test_spike_evidence_lists_relayed_and_degraded_links() -> None:
    machine = LoadHarness()
    machine.run(10.0, runnable=25, links=(link("tokyo-1", relay=Relay.DERP), link("austin-1", state="degraded")))
    assert machine.verdict is not None
    assert "the link to tokyo-1 over overlay is relayed (derp)" in machine.verdict.evidence
    assert "the link to austin-1 over overlay is degraded" in machine.verdict.evidence


COUNT = st.one_of(st.none(), st.integers(0, 40), st.integers(0, 2**63 - 1))
LOAD = st.one_of(st.floats(0, 50), st.floats(0, 1e308))


@pytest.mark.slow
@given(
    st.lists(
        st.fixed_dictionaries(
            {
                "step": st.one_of(st.floats(-5, 20), st.floats(0, 1e9)),
                "cores": st.sampled_from((1, 4, 2**40)),
                "runnable": COUNT,
                "blocked": COUNT,
                "load1": LOAD,
                "load15": LOAD,
                "active_mean": st.one_of(st.none(), st.floats(0, 1e12)),
                "tcp_retransmits": COUNT,
                "tcp_segments": COUNT,
                "uptime_s": st.floats(0, 1e9),
                "memory_bytes": st.sampled_from((None, 0, 1 << 30)),
                "memory_available_bytes": st.sampled_from((None, 0)),
                "disk_io": st.sampled_from(((), (DiskIo(device="sda"),), (DiskIo(device="sda", busy=1.0),))),
                "psi_io": st.sampled_from((None, BUSY)),
            }
        ),
        max_size=40,
    )
)
def test_spike_ends_once_the_node_is_idle_whatever_load_came_before(samples: list[dict[str, Any]]) -> None:
    machine = LoadHarness()
    for sample in samples:
        verdict = machine.sample(**sample)
        assert verdict.state in ("normal", "spike")
        assert verdict.reason
    assert machine.run(120.0, runnable=0)[-1] == "normal"


def test_spike_names_the_processes_that_use_the_cpu() -> None:
    machine = LoadHarness()
    machine.run(60.0, runnable=1)
    disk = (DiskIo(device="sda", busy=0.99, await_s=1.4),)
    busy = tuple(Process(name=name, count=1, cpu=cpu, rss_bytes=1) for name, cpu in (("tmux: server", 2.0), ("k3s", 1)))
    machine.run(20.0, runnable=25, cpu_iowait=0.5, disk_io=disk, processes=busy)
    assert machine.verdict is not None
    assert machine.causes[0] == SpikeCause("io", disk=disk[0])
    assert isinstance(machine.verdict.facts, LoadFacts)
    assert machine.verdict.facts.takers == ("tmux: server", "k3s")


def test_process_is_blamed_for_a_spike_only_if_it_uses_more_cpu_than_usual() -> None:
    machine = LoadHarness()

    def watched(cpu: float) -> tuple[Process, ...]:
        """Return k3s, which uses `cpu` cores, and three idle processes.

        The idle processes get new names in every report, to check that the detector does not remember them all.
        """
        names = ("k3s", f"job-{machine.seq}", f"more-{machine.seq}", f"most-{machine.seq}")
        return tuple(Process(name=name, count=1, cpu=cpu * (name == "k3s"), rss_bytes=1) for name in names)

    for _ in range(200):
        machine.sample(runnable=1, processes=watched(0.9))
    processes = machine.detector._series["pi"].processes
    assert processes.usual == {"k3s": pytest.approx(0.9)}
    assert len(processes._stats) == 4
    for cpu, expected_processes in ((0.95, ()), (3.0, ("k3s",))):
        for _ in range(10):
            verdict = machine.sample(runnable=60, processes=watched(cpu))
        assert isinstance(verdict.facts, LoadFacts)
        assert verdict.facts.takers == expected_processes
