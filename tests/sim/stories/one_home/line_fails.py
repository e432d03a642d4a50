"""The home's line to the internet fails for a quarter of an hour. The LAN keeps working."""

from sim.stories.network_story import NetworkStory
from sim.stories.story import MINUTE
from vagus_lab.soak.schedule import LINE_DOWN


def play(story: NetworkStory) -> None:
    outage = story.begin("The line fails.", LINE_DOWN, *story.layout.nodes)
    story.wait(15 * MINUTE)
    story.end("The line is back.", outage)
