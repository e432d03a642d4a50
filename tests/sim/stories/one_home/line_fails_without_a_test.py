"""The line fails, and the owner's channel has no server that the controller can test."""

from sim.stories.network_story import NetworkStory
from sim.stories.story import MINUTE
from vagus_lab.soak.schedule import LINE_DOWN


def play(story: NetworkStory) -> None:
    story.fleet.controller.checks_internet = False
    outage = story.begin("The line fails.", LINE_DOWN, *story.layout.nodes)
    story.wait(6 * MINUTE)
    story.end("The line is back.", outage)
