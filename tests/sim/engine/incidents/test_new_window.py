"""Tests what a new maintenance window does to the incident of a fault that has come back every night."""

import pytest
from msgspec.structs import replace

from sim.stories.catalog import LAYOUTS
from sim.stories.long_story import LongStory
from sim.stories.story import DAY, HOUR, MINUTE
from vagus_controller.config import Window


def service_fails(story, seconds):
    story.happen("sync.service fails on pi3.", "sync-fails", "pi3", seconds=seconds)


def node_drops_out(story, seconds):
    story.happen("pi3 loses its Wi-Fi.", "drop-out", "pi3", seconds=seconds)


def two_nodes_drop_out(story, seconds):
    story.happen("pi3 and pi4 lose their Wi-Fi.", "drop-out", "pi3", "pi4", seconds=seconds)


def titles_after_new_window(fault, at, *nodes):
    """Play the fault at 03:00 on three nights, add the window, and play it at noon. Return the titles since then."""
    windows = tuple(Window(at=at, reason="daily stop", scope="node", target=node) for node in nodes)
    with LongStory.started(LAYOUTS["one_home"]._replace(etcd=())) as story:
        story.wait(10 * MINUTE)
        for then_s in (DAY, DAY, 5 * HOUR):
            fault(story, 20 * MINUTE)
            story.wait(then_s - 20 * MINUTE)
        assert "3 times" in story.messages[-1][1].title
        story.messages.clear()
        story.configure(
            lambda engine: engine.reconfigure(
                replace(engine.config, failover=replace(engine.config.failover, windows=windows))
            )
        )
        story.wait(4 * HOUR)
        fault(story, 20 * MINUTE)
        return [message.title for _, message in story.messages]


@pytest.mark.parametrize("fault", [service_fails, node_drops_out, two_nodes_drop_out])
def test_same_fault_at_noon_is_reported_once_a_window_covers_the_nights(fault):
    ending, *noon = titles_after_new_window(fault, "* 02:55-03:45", "pi3", "pi4")
    assert ending.endswith("a maintenance window now covers these times")
    assert len(noon) == 1
    assert "resolved" not in noon[0]


@pytest.mark.parametrize(("at", "node"), [("* 02:55-03:45", "pi2"), ("* 05:00-06:00", "pi3")])
def test_window_of_another_node_or_hour_ends_nothing(at, node):
    assert titles_after_new_window(service_fails, at, node) == []
