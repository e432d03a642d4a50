"""Tailscale fails between two nodes. 20 s after it has recovered, it fails between all nodes."""

from sim.stories.network_story import NetworkStory
from sim.stories.story import MINUTE


def play(story: NetworkStory) -> None:
    story.happen("Tailscale fails between pi1 and pi2 for 40 s.", "overlay-pair", "pi1", "pi2", seconds=40)
    story.wait(20)
    cut = story.begin("Tailscale stops carrying any traffic.", "overlay-cut", *story.layout.nodes)
    story.wait(2 * MINUTE)
    story.end("Tailscale works again.", cut)
