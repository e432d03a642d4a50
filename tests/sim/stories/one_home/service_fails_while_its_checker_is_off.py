"""The Pi that runs the checks loses power. A neighbour takes them over, and then a service fails."""

from sim.stories.network_story import NetworkStory
from sim.stories.services import Services
from sim.stories.story import MINUTE

TARGETS = {"Nextcloud": "https://cloud.home.example", "Router": "http://192.168.1.1"}


def play(story: NetworkStory) -> None:
    services = Services(story, "pi4", TARGETS)
    outage = story.begin("pi4 loses power.", "power-cut", "pi4")
    story.wait(3 * MINUTE)
    story.tell("Nextcloud stops.")
    services.stopped.add("Nextcloud")
    story.wait(4 * MINUTE)
    story.end("pi4 is back.", outage)
    story.wait(3 * MINUTE)
    story.tell("The owner starts Nextcloud.")
    services.stopped.clear()
    story.wait(2 * MINUTE)
