"""Tailscale fails between all nodes for five minutes."""

from sim.stories.network_story import NetworkStory
from sim.stories.story import MINUTE


def play(story: NetworkStory) -> None:
    cut = story.begin("Tailscale stops carrying any traffic.", "overlay-cut", *story.layout.nodes)
    story.wait(5 * MINUTE)
    story.end("Tailscale works again.", cut)
