"""The home's Pi-hole stops while the line works."""

from sim.stories.network_story import DNS_DOWN, NetworkStory
from sim.stories.story import MINUTE


def play(story: NetworkStory) -> None:
    outage = story.begin("The Pi-hole stops.", DNS_DOWN, *story.layout.nodes)
    story.wait(5 * MINUTE)
    story.end("The owner starts the Pi-hole.", outage)
