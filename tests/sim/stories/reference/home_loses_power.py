"""A home with two nodes, one of them an etcd member, loses power."""

from sim.stories.network_story import NetworkStory
from sim.stories.story import MINUTE


def play(story: NetworkStory) -> None:
    cut = story.begin("The home in Tokyo loses power.", "power-cut", "pi1", "pi2")
    story.wait(5 * MINUTE)
    story.end("pi1 and pi2 have booted.", cut)
