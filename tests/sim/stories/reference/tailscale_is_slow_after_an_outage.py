"""Tailscale fails between all nodes, and is slow ten minutes later. Later still, the outage returns."""

from itertools import combinations

from sim.stories.network_story import NetworkStory
from sim.stories.story import MINUTE


def play(story: NetworkStory) -> None:
    cut = story.begin("Tailscale stops carrying any traffic.", "overlay-cut", *story.layout.nodes)
    story.wait(MINUTE)
    story.acknowledge(1)
    story.end("Tailscale works again.", cut)
    story.wait(10 * MINUTE)
    for text, delay_s in (("Tailscale becomes slow.", 0.12), ("Tailscale is fast again.", 0.005)):
        story.tell(text)
        for a, b in combinations(story.layout.nodes, 2):
            story.fleet.slow(a, b, "overlay", delay_s)
        story.wait(4 * MINUTE)
    story.happen("Tailscale fails again, for 30 s.", "overlay-cut", *story.layout.nodes, seconds=30)
