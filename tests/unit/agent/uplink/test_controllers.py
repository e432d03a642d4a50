"""Tests what the agent concludes from the controllers' online status messages.

Pacing means probing pairs without traffic less often. The agent does so only if the controller supports it.
"""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from vagus_agent.uplink.controllers import ControllerTracker
from vagus_protocol.messages import ControllerPresence

LEADER = ControllerPresence(v=1, controller="x", session="1", online=True, leader=True, paced=True, expands=True)
OLD_LEADER = replace(LEADER, paced=False, expands=False)


def test_reports_are_compressed_only_if_every_leading_controller_supports_it() -> None:
    tracker = ControllerTracker()
    assert not tracker.allows_compression()
    tracker.on_presence("x", LEADER, retained=False)
    assert tracker.allows_compression()
    tracker.on_presence("y", OLD_LEADER, retained=False)
    assert not tracker.allows_compression()


def test_dictionary_is_not_used_while_an_older_standby_controller_runs() -> None:
    tracker, standby = ControllerTracker(), replace(LEADER, leader=False)
    tracker.on_presence("x", replace(LEADER, has_dictionary=True), retained=False)
    assert tracker.allows_dictionary()
    tracker.on_presence("y", standby, retained=True)
    assert not tracker.allows_dictionary()
    tracker.on_presence("y", replace(standby, online=False), retained=False)
    assert tracker.allows_dictionary()


def test_retained_status_of_an_older_controller_keeps_the_probe_rate_high() -> None:
    tracker = ControllerTracker()
    tracker.on_presence("x", OLD_LEADER, retained=True)
    assert (tracker.has_leader(), tracker.allows_pacing()) == (False, False)


def test_probe_rate_stays_high_for_an_older_controller_after_a_reconnect() -> None:
    tracker = ControllerTracker()
    tracker.on_presence("x", OLD_LEADER, retained=False)
    tracker.on_session(None)
    assert (tracker.has_leader(), tracker.allows_pacing()) == (False, False)


@pytest.mark.parametrize(
    "presence",
    [None, replace(OLD_LEADER, online=False), replace(OLD_LEADER, leader=False)],
    ids=["deleted", "offline", "standby"],
)
def test_probe_rate_may_drop_again_when_an_older_controller_stops_leading(
    presence: ControllerPresence | None,
) -> None:
    tracker = ControllerTracker()
    tracker.on_presence("x", OLD_LEADER, retained=False)
    tracker.on_presence("x", presence, retained=False)
    assert (tracker.has_leader(), tracker.allows_pacing()) == (False, True)
