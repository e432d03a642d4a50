"""Both nodes of a home lose their network, and one returns before the other."""

from sim.stories.network_story import NetworkStory
from sim.stories.story import MINUTE


def play(story: NetworkStory) -> None:
    first = story.begin("pi1 and pi2 lose their network.", "uplink-down", "pi1")
    second = story.begin("", "uplink-down", "pi2")
    story.wait(2 * MINUTE)
    story.end("pi1 is back.", first)
    story.wait(3 * MINUTE)
    story.end("pi2 is back.", second)
