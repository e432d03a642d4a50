"""Tests that the nodes of a large fleet share the notifications about a fault, and that this hides no fault."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path

import pytest
from msgspec.structs import replace

from vagus_controller.core.notifications.notification import Notification
from vagus_controller.models.records import Severity
from vagus_lab.offline.modelled_fleet import ModelledFleet
from vagus_protocol.messages import Mute

UNIT = "kiosk.service"
# Two nodes at each of four sites, so that no site fails as a whole.
NODES = [f"pi-{number:03}" for number in (5, 6, 10, 11, 15, 16, 20, 21)]
# The seconds within which a lone failed unit is notified: its hold time, a report and the delay of its incident.
UNIT_S = 145
Change = Callable[[ModelledFleet, str], object]


def settled(folder: Path, size: int = 25, **channel: object) -> ModelledFleet:
    fleet = ModelledFleet(folder)
    [owner] = fleet.config.notify.channel
    # The default wait of five minutes would make these tests much slower.
    owner = replace(owner, wait_s=60.0)
    fleet.config = replace(fleet.config, notify=replace(fleet.config.notify, channel=(replace(owner, **channel),)))
    fleet.engine.incidents.policy.reconfigure(fleet.config.notify)
    fleet.grow(size, site_size=5)
    fleet.run(40)
    return fleet


def set_to(**values: object) -> Change:
    return lambda fleet, node: vars(fleet.agents[node]).update(values)


FAIL, FIX = set_to(failed_units=(UNIT,)), set_to(failed_units=())


def apply(
    fleet: ModelledFleet, change: Change, nodes: Sequence[str], run_s: float, every_s: float = 0.0
) -> list[Notification]:
    """Change one node after another, and return the notifications that are delivered within `run_s` seconds."""
    for index, node in enumerate(nodes):
        fleet.after(index * every_s, change, fleet, node)
    return run(fleet, run_s)


def run(fleet: ModelledFleet, seconds: float) -> list[Notification]:
    fleet.delivered.clear()
    fleet.run(seconds)
    return [each for _, each in fleet.delivered]


def nodes_in(keys: Sequence[str] | dict[str, str]) -> list[str]:
    return sorted(key.partition(":")[2].partition("/")[0] for key in keys)


def restart(fleet: ModelledFleet) -> None:
    saved: list[bytes] = []
    vars(fleet)["save_incidents"] = saved.append
    fleet.engine.incidents.save(fleet.now, final=True)
    fleet.start_controller(fleet.saved)
    assert fleet.engine.incidents.restore(saved[-1], fleet.now) == ""


@pytest.mark.parametrize(
    ("fail", "fix"),
    [
        pytest.param(set_to(disk_used=0.995), set_to(disk_used=0.3), id="disk"),
        pytest.param(set_to(has_power=False), ModelledFleet.resume, id="power"),
    ],
)
def test_same_fault_and_its_recovery_are_one_notification_each(tmp_path: Path, fail: Change, fix: Change) -> None:
    fleet = settled(tmp_path)
    [alert] = apply(fleet, fail, NODES, 180)
    assert (alert.what, nodes_in(alert.faults)) == ("began", NODES)
    assert "8 nodes" in alert.title
    assert NODES[0] in alert.text
    assert NODES[-1] not in alert.text
    assert len(alert.text) < 600

    [recovery] = apply(fleet, fix, NODES, 200, every_s=10)
    assert (recovery.what, nodes_in(recovery.recovered)) == ("over", NODES)


def test_later_nodes_share_one_update_and_one_recovery_despite_a_restart(tmp_path: Path) -> None:
    fleet = settled(tmp_path)
    [first] = apply(fleet, FAIL, NODES, UNIT_S, every_s=20)
    assert (nodes_in(first.faults), first.nodes) == (NODES[:1], ())
    [update] = run(fleet, 270)
    assert nodes_in(update.faults) == NODES[1:]
    assert "8 nodes" in update.title

    assert apply(fleet, FIX, NODES[:6], 130) == []
    restart(fleet)
    [partial] = run(fleet, 130)
    assert (partial.what, partial.severity, nodes_in(partial.recovered)) == ("update", Severity.WARNING, NODES[:6])
    assert all(node in partial.text for node in NODES[6:])
    [recovery] = apply(fleet, FIX, NODES[6:], 150, every_s=20)
    assert (recovery.what, nodes_in(recovery.recovered)) == ("over", NODES[6:])


def test_other_faults_of_these_nodes_get_their_own_notification(tmp_path: Path) -> None:
    fleet = settled(tmp_path)
    fleet.agents[NODES[0]].failed_units = (UNIT, "backup.service")
    fleet.after(60, set_to(has_power=False), fleet, "pi-007")
    sent = apply(fleet, FAIL, NODES[1:], 180)
    assert sorted(len(each.faults) for each in sent) == [1, 1, len(NODES)]
    assert {key for each in sent if not each.nodes for key in each.faults} == {
        "liveness:pi-007",
        f"machine:{NODES[0]}/failed-service:backup.service",
    }


def test_mutes_filters_and_acknowledgements_apply_to_each_node(tmp_path: Path) -> None:
    fleet = settled(tmp_path, sites=("site-01", "site-02", "site-03"), repeat_s=100.0)
    mute = Mute(scope="node", target=NODES[0], since=fleet.wall, until=fleet.wall + 3600, who="owner")
    fleet.engine.incidents.policy.silences.mutes = (mute,)
    [alert] = apply(fleet, FAIL, NODES, 180)
    assert nodes_in(alert.faults) == NODES[1:6]

    fleet.engine.incidents.acknowledge(alert.incident, fleet.now, fleet.wall, who="owner")
    [reminder] = run(fleet, 100)
    assert (reminder.what, nodes_in(reminder.faults)) == ("lasts", NODES[2:6])


def test_outage_that_ends_while_it_waits_for_other_nodes_is_still_reported(tmp_path: Path) -> None:
    fleet = settled(tmp_path)
    late = NODES[3]
    fleet.after(40, set_to(has_power=False), fleet, late)
    fleet.after(140, fleet.resume, late)
    alert, missed = apply(fleet, set_to(has_power=False), NODES[:3], 260)
    assert nodes_in(alert.faults) == NODES[:3]
    assert (missed.what, missed.cause and missed.cause.target) == ("over", late)


def test_small_fleet_gets_a_notification_for_each_node(tmp_path: Path) -> None:
    fleet = settled(tmp_path, 7)
    nodes = ["pi-001", "pi-002", "pi-005", "pi-006"]
    assert sorted(nodes_in(each.faults) for each in apply(fleet, FAIL, nodes, UNIT_S)) == [[node] for node in nodes]
