"""The home's line fails for five minutes. Its LAN and its etcd keep working."""

from sim.stories.network_story import NetworkStory
from sim.stories.story import MINUTE


def play(story: NetworkStory) -> None:
    line = story.begin("The home's line fails.", "line-down", *story.layout.nodes_at("home"))
    story.wait(5 * MINUTE)
    story.end("The line is back.", line)
