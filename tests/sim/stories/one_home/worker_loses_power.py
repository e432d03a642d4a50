"""Somebody unplugs a worker, and plugs it in again five minutes later."""

from sim.stories.network_story import NetworkStory
from sim.stories.story import MINUTE


def play(story: NetworkStory) -> None:
    cut = story.begin("pi4 loses power.", "power-cut", "pi4")
    story.wait(5 * MINUTE)
    story.end("pi4 has booted.", cut)
