"""The provider ends the line's session, as it does every night, and the router reconnects."""

from sim.stories.network_story import NetworkStory
from sim.stories.story import MINUTE
from vagus_lab.soak.schedule import LINE_DOWN


def play(story: NetworkStory) -> None:
    story.happen("The line is down for 45 s.", LINE_DOWN, *story.layout.nodes, seconds=45)
    story.wait(MINUTE)
