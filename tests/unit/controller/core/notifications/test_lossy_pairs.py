"""Tests the notifications about pairs that lose packets, and single out no place."""

from __future__ import annotations

import pytest

from support import wording
from vagus_controller.config import Window
from vagus_lab.offline.notifications import NotificationHarness, channel, notification_kinds


def unrelated_pairs(harness):
    """Return a pair of tokyo-1, and one that has no node in common with it."""
    first = ("berlin-1", "tokyo-1")
    return first, next(pair for pair in harness.incident_harness.pairs if set(pair).isdisjoint(first))


def lose(harness, *pairs):
    harness.incident_harness.link_states |= {(pair, "overlay"): "degraded" for pair in pairs}


@pytest.mark.slow
@pytest.mark.parametrize("restarts", [False, True])
def test_pair_that_joins_later_is_reported_after_an_hour_and_the_recovery_once(restarts):
    harness = NotificationHarness()
    first, second = unrelated_pairs(harness)
    lose(harness, first)
    [alert] = harness.run(400)
    lose(harness, second)
    assert harness.run(200) == []
    if restarts:
        harness.restart()
    assert harness.run(30) + harness.skip(3000) == []
    [update] = harness.skip(1200)
    assert update.incident == alert.incident
    assert all(" ↔ ".join(pair) in update.title for pair in (first, second))
    del harness.incident_harness.link_states[first, "overlay"]
    assert harness.run(300) == []
    harness.incident_harness.heal()
    [end] = harness.run(200)
    assert end.title.endswith(f"every link that lost packets has {wording.RECOVERED}")


@pytest.mark.slow
def test_window_for_one_node_does_not_hide_the_loss_of_other_pairs():
    window = Window(at="sun 12:00-12:30", reason="new cable", scope="node", target="tokyo-1")
    harness = NotificationHarness(windows=(window,))
    first, second = unrelated_pairs(harness)
    lose(harness, first)
    assert harness.run(200) == []
    lose(harness, second)
    [alert] = harness.run(200)
    assert " ↔ ".join(second) in alert.title


def test_channel_of_a_site_hears_of_its_lossy_pair():
    harness = NotificationHarness(channel(sites=("tokyo",)))
    lose(harness, *unrelated_pairs(harness))
    assert notification_kinds(harness.run(200)) == ["began"]


@pytest.mark.slow
def test_recovery_of_the_whole_network_excepts_a_link_that_loses_packets():
    harness = NotificationHarness()
    harness.incident_harness.link_states[unrelated_pairs(harness)[0], "backup"] = "degraded"
    harness.run(400)
    for path in ("overlay", "backup"):
        harness.incident_harness.cut(path)
    harness.run(60)
    harness.incident_harness.dead = set()
    titles = [each.title for each in harness.run(400) if each.what == "over"]
    assert [title.endswith(", except for links with another fault") for title in titles] == [True]
