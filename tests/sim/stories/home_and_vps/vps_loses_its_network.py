"""The provider of the VPS has a network outage. The home keeps working."""

from sim.stories.network_story import NetworkStory
from sim.stories.story import MINUTE


def play(story: NetworkStory) -> None:
    outage = story.begin("The VPS loses its network.", "uplink-down", "vps")
    story.wait(5 * MINUTE)
    story.end("The network is back.", outage)
