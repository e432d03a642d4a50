"""Checks that reconnecting to the broker neither moves a calm fleet's traffic nor changes its open incidents."""

from dataclasses import replace

import pytest

from sim.regressions import fixed_schedule
from sim.schedule import ScheduledFault
from sim.world import World

SEEDS = range(12)
# The simulation repairs everything after the last fault. This harmless fault postpones that repair.
END = ScheduledFault(150.0, "restore_broker", ("b",))


@pytest.mark.parametrize("cut_off", [("b",), ("a", "b")], ids="+".join)
def test_queued_events_of_a_past_outage_move_no_traffic(cut_off):
    faults = (
        ScheduledFault(50.0, "cut_broker", cut_off),
        ScheduledFault(50.1, "cut", ("a", "b", "overlay")),
        ScheduledFault(51.5, "restore", ("a", "b", "overlay")),
        ScheduledFault(64.0, "restore_broker", cut_off),
        END,
    )
    for seed in SEEDS:
        violation = World(fixed_schedule(seed, "healed", *faults, controllers=1, reflex="off")).run()
        assert violation is None, f"seed {seed}: {violation}"


@pytest.mark.parametrize(
    "faults",
    [
        pytest.param([ScheduledFault(50.0, "etcd_stops", ("c",))], id="quorum at risk"),
        pytest.param([ScheduledFault(50.0, "etcd_stops", (node,)) for node in "ca"], id="quorum lost"),
        pytest.param([ScheduledFault(50.0, "cut", ("a", "b", "backup"))], id="backup down"),
    ],
)
def test_restart_of_controller_and_broker_sends_no_notification_about_an_open_incident(faults):
    for seed in SEEDS:
        at = 100.0 + 0.13 * seed
        restart = (
            ScheduledFault(at, "broker_stops"),
            ScheduledFault(at + 0.5, "broker_starts", ("kept",)),
            ScheduledFault(at + 0.5, "controller_crashes", ("north",)),
            ScheduledFault(at + 0.6, "controller_starts", ("north", "kept")),
        )
        schedule = fixed_schedule(seed, "healed", *faults, *restart, END, controllers=1, nodes=3)
        sent = notifications(replace(schedule, etcd=True))
        assert any(faults[0].at < when < at for when, _ in sent), f"seed {seed}"
        assert [text for when, text in sent if at < when < END.at] == [], f"seed {seed}"


def notifications(schedule):
    trace = []
    violation = World(schedule, lambda at, _source, text: trace.append((at, text))).run()
    assert violation is None, violation
    return [(at, text) for at, text in trace if text.startswith("notifies:")]
