"""The controller's Pi loses its network, because its port stalls or its cable is pulled. The other Pis keep working."""

from sim.stories.network_story import NetworkStory
from sim.stories.story import MINUTE


def play(story: NetworkStory) -> None:
    outage = story.begin("pi1 loses its network.", "uplink-down", "pi1")
    story.wait(8 * MINUTE)
    story.end("The owner plugs the cable in again.", outage)
