"""One node's Tailscale fails and recovers. Soon afterwards, Tailscale fails for one of its pairs."""

from sim.stories.network_story import NetworkStory
from sim.stories.story import MINUTE


def play(story: NetworkStory) -> None:
    first = story.begin("Tailscale stops carrying the traffic of pi4.", "overlay-cut", "pi4")
    story.wait(2 * MINUTE)
    story.end("Tailscale works again.", first)
    story.wait(6 * MINUTE)
    second = story.begin("Tailscale fails between pi2 and pi4.", "overlay-pair", "pi2", "pi4")
    story.wait(2 * MINUTE)
    story.end("Tailscale works again.", second)
