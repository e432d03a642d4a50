"""Fault schedules that once violated an invariant, each keyed by a description of the bug."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from sim.schedule import FaultSchedule, ScheduledFault, draw
from sim.settings import CONTROLLERS, NODES


def fixed_schedule(
    seed: int, rest: str, *faults: ScheduledFault, nodes: int = 2, controllers: int = 2, reflex: str = "orphaned"
) -> FaultSchedule:
    return FaultSchedule(
        seed,
        NODES[:nodes],
        CONTROLLERS[:controllers],
        False,
        reflex,
        rest,
        faults,
        tuple(range(len(faults))),
        len(faults),
    )


REGRESSIONS: Final[dict[str, FaultSchedule]] = {
    "a controller restored from a backup never resolved a later alert": fixed_schedule(
        8451,
        "healed",
        ScheduledFault(7.3, "cut", ("a", "b", "backup")),
        ScheduledFault(14.5, "controller_crashes", ("north",)),
        ScheduledFault(15.0, "controller_starts", ("north", "older")),
        controllers=1,
    ),
    "a controller that had stalled sent an ongoing alert again": draw(1725),
    "two controllers that started together led in the same epoch": fixed_schedule(2751, "healed"),
    "a standby missed that the leader had died together with the broker": fixed_schedule(
        0, "leader and broker die", reflex="off"
    ),
    "agents missed that the leader had died together with the broker": fixed_schedule(
        0, "nobody leads", ScheduledFault(12.382, "broker_stops"), nodes=3
    ),
    "an epoch was reused after both controller and broker lost their state": fixed_schedule(
        0,
        "healed",
        ScheduledFault(8.0, "broker_stops"),
        ScheduledFault(8.0, "controller_crashes", ("north",)),
        ScheduledFault(9.0, "broker_starts", ("lost",)),
        ScheduledFault(9.0, "controller_starts", ("north", "lost")),
        controllers=1,
    ),
    "a disconnected leader reused a rival's epoch because their assignments were identical": fixed_schedule(
        105217,
        "healed",
        ScheduledFault(4.712, "cut_broker", ("north",)),
        ScheduledFault(11.259, "restore_broker", ("north",)),
    ),
    "an agent that connected before the leader never received its announcement": fixed_schedule(
        293,
        "healed",
        ScheduledFault(11.811, "broker_stops"),
        ScheduledFault(11.811, "controller_crashes", ("north",)),
        ScheduledFault(12.075, "broker_starts", ("kept",)),
        ScheduledFault(12.129, "controller_starts", ("north", "kept")),
        ScheduledFault(16.6, "restore", ("b", "c", "overlay")),
        nodes=3,
    ),
    "a node that connected while the leader was offline never received assignments": fixed_schedule(
        3351,
        "healed",
        ScheduledFault(8.629, "agent_crashes", ("b", False)),
        ScheduledFault(10.193, "controller_crashes", ("north",)),
        ScheduledFault(10.617, "controller_starts", ("north", "kept")),
        ScheduledFault(11.975, "cut_broker", ("north",)),
        ScheduledFault(15.248, "restore", ("a", "b", "backup")),
        controllers=1,
    ),
    "a replayed message from an old leader kept every controller from leading": fixed_schedule(
        4565,
        "overlay dead",
        ScheduledFault(7.777, "broker_stops"),
        ScheduledFault(7.777, "controller_crashes", ("south",)),
        ScheduledFault(8.279, "broker_starts", ("kept",)),
        ScheduledFault(8.596, "controller_starts", ("south", "kept")),
        ScheduledFault(12.792, "cut_everywhere", ("overlay",)),
        ScheduledFault(13.08, "restore_everywhere", ("overlay",)),
        ScheduledFault(15.53, "controller_crashes", ("north",)),
        ScheduledFault(18.703, "controller_starts", ("north", "lost")),
        ScheduledFault(19.863, "replay", ("", 0.3502368814117097)),
        nodes=3,
    ),
    "an agent missed a path's confirmation because the next move replaced it": fixed_schedule(
        200936,
        "overlay impaired",
        ScheduledFault(4.959, "cut", ("b", "a", "overlay")),
        ScheduledFault(6.312, "restore", ("b", "a", "overlay")),
        ScheduledFault(6.401, "ambush", (0.11990281542236102, "command", "drill", "fleet")),
        ScheduledFault(29.562, "etcd_starts", ("a",)),
    ),
    "a controller decided on stale reports after it was suspended": fixed_schedule(
        200301,
        "overlay impaired",
        ScheduledFault(16.683, "controller_freezes", ("north",)),
        ScheduledFault(17.479, "cut_everywhere", ("overlay",)),
        ScheduledFault(20.735, "restore_everywhere", ("overlay",)),
        ScheduledFault(33.6, "controller_thaws", ("north",)),
        controllers=1,
        reflex="off",
    ),
    "a pair that got stuck during a critical incident was treated as the same event": replace(
        fixed_schedule(
            683,
            "leader and broker die",
            ScheduledFault(8.556, "interface_gone", ("a", "overlay")),
            ScheduledFault(14.382, "restore", ("a", "b", "backup")),
        ),
        mode="recommend",
        opted_out="a",
        twins=True,
        adopts=False,
    ),
    "a move off a blocked path that an operator had chosen was counted as a permitted move": draw(
        5784, probed=False, only=(1, 7, 14, 15)
    ),
    "an incident whose outage had continued in another one was announced as new again": draw(646, probed=False),
    "the run ended before the next probe of a lossy standby path that had died": draw(
        262794707, only=(0, 1, 2, 4, 5, 6, 7)
    ),
    "a provisional move that was offered just before the leader returned was counted as one without a permit": draw(
        653, only=(0, 1, 2, 6, 7, 8, 9, 10, 12, 14)
    ),
}
