"""The MQTT broker stops for three minutes. All traffic keeps flowing."""

from sim.stories.network_story import NetworkStory
from sim.stories.story import MINUTE


def play(story: NetworkStory) -> None:
    stop = story.begin("The broker stops.", "broker-kill")
    story.wait(3 * MINUTE)
    story.end("The broker runs again.", stop)
