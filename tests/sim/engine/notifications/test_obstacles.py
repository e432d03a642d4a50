"""Tests that the alert about an outage has the fix that vagus found earlier."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from sim.engine.assessment.owner_harness import OwnerHarness

FIX = "run `sudo ufw allow 51820/udp`"
# Longer than the time within which two faults can share an incident.
LATER_S = 320


class FirewalledFleet(OwnerHarness):
    """Three etcd members. ufw on c blocks the backup, which only c's agent can tell."""

    obstacle = ""

    def __init__(self):
        super().__init__()
        self.run_etcd()
        self.obstacle = f"ufw drops the backup's packets; {FIX}"
        self.cut("backup", "a--c", "b--c")
        [warning] = self.collect_notifications(LATER_S)
        assert FIX in warning

    def links(self, node):
        found = {"obstacle": self.obstacle, "obstacles": ("firewall",)} if node == "c" and self.obstacle else {}
        return tuple(replace(link, **found) if link.path == "backup" else link for link in super().links(node))

    def lose_quorum(self):
        self.run_etcd(read_s=None, read_error="timed out", leader_id="")

    def alerts(self, seconds):
        alerts = [each for each in self.collect_notifications(seconds) if "critical: " in each]
        assert alerts
        return alerts


@pytest.mark.parametrize("silenced", [False, True])
def test_alert_about_a_lost_quorum_has_the_fix_for_the_backup(silenced):
    fleet = FirewalledFleet()
    fleet.cut("overlay")
    if silenced:
        fleet.mute.add("c")
    fleet.run(4)
    fleet.lose_quorum()
    alerts = fleet.alerts(120)
    assert any("lost quorum" in alert for alert in alerts)
    assert [alert.count(FIX) for alert in alerts] == [1] * len(alerts)


@pytest.mark.parametrize("restart", [False, True])
def test_alert_about_an_unreachable_node_has_the_fix_that_the_node_reported(restart):
    fleet = FirewalledFleet()
    fleet.cut("overlay", "a--c", "b--c")
    fleet.mute.add("c")
    fleet.run(20)
    if restart:
        fleet.restart()
    alert = next(alert for alert in fleet.alerts(140) if "c is unreachable" in alert)
    assert FIX in alert
    assert "Check the power" in alert


def test_fix_is_left_out_if_the_traffic_does_not_need_the_backup():
    fleet = FirewalledFleet()
    fleet.lose_quorum()
    assert FIX not in fleet.alerts(20)[0]


def test_withdrawn_diagnosis_is_forgotten():
    fleet = FirewalledFleet()
    fleet.obstacle = ""
    fleet.run(10)
    fleet.cut("overlay", "a--c", "b--c")
    assert FIX not in fleet.alerts(100)[0]
