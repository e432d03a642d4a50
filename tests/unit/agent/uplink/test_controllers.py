"""Tests what the agent concludes from the controllers' presence messages."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from vagus_agent.uplink.controllers import ControllerTracker
from vagus_protocol.messages import ControllerPresence

LEADER = ControllerPresence(v=1, controller="x", session="1", online=True, leader=True, paced=True, expands=True)
OLD_LEADER = replace(LEADER, paced=False, expands=False)


def test_compression_needs_a_leader_and_the_support_of_every_leader() -> None:
    tracker = ControllerTracker()
    assert not tracker.allows_compression()
    tracker.on_presence("x", LEADER, retained=False)
    assert tracker.allows_compression()
    tracker.on_presence("y", OLD_LEADER, retained=False)
    assert not tracker.allows_compression()


def test_retained_presence_proves_no_leader_but_still_disables_pacing() -> None:
    tracker = ControllerTracker()
    tracker.on_presence("x", OLD_LEADER, retained=True)
    assert (tracker.has_leader(), tracker.allows_pacing()) == (False, False)


def test_new_session_forgets_the_leaders_but_keeps_pacing_disabled() -> None:
    tracker = ControllerTracker()
    tracker.on_presence("x", OLD_LEADER, retained=False)
    tracker.on_session(None)
    assert (tracker.has_leader(), tracker.allows_pacing()) == (False, False)


@pytest.mark.parametrize(
    "presence",
    [None, replace(OLD_LEADER, online=False), replace(OLD_LEADER, leader=False)],
    ids=["deleted", "offline", "standby"],
)
def test_pacing_resumes_when_an_old_controller_stops_leading(presence: ControllerPresence | None) -> None:
    tracker = ControllerTracker()
    tracker.on_presence("x", OLD_LEADER, retained=False)
    tracker.on_presence("x", presence, retained=False)
    assert (tracker.has_leader(), tracker.allows_pacing()) == (False, True)
