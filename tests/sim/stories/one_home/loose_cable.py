"""A loose cable takes a worker off the network three times."""

from sim.stories.network_story import NetworkStory
from sim.stories.story import MINUTE


def play(story: NetworkStory) -> None:
    for seconds in (10, 100, 100):
        story.happen(f"pi4 loses its network for {seconds} s.", "uplink-down", "pi4", seconds=seconds)
        story.wait(3 * MINUTE)
