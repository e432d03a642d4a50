"""Tailscale fails on both nodes of a home, one after the other, and returns in the same order."""

from sim.stories.network_story import NetworkStory
from sim.stories.story import MINUTE


def play(story: NetworkStory) -> None:
    first = story.begin("Tailscale stops carrying the traffic of pi1.", "overlay-cut", "pi1")
    story.wait(2 * MINUTE)
    second = story.begin("The same happens to pi2.", "overlay-cut", "pi2")
    story.wait(2 * MINUTE)
    story.end("Tailscale works again on pi1.", first)
    story.wait(2 * MINUTE)
    story.end("Tailscale works again on pi2.", second)
