"""The owner shuts down an etcd member for ten minutes, to fit a new disk."""

from sim.stories.network_story import NetworkStory
from sim.stories.story import MINUTE


def play(story: NetworkStory) -> None:
    off = story.begin("The owner shuts down pi3.", "power-shutdown", "pi3")
    story.wait(10 * MINUTE)
    story.end("pi3 has booted, and its etcd runs.", off)
