"""A service is down for eight minutes, and the controller restarts shortly before it is back."""

from sim.stories.check_pages import ServicesWithPages
from sim.stories.network_story import CONTROLLER_STOP, NetworkStory
from sim.stories.story import MINUTE

TARGETS = {"Wiki": "http://192.168.1.20:8082"}


def play(story: NetworkStory) -> None:
    services = ServicesWithPages(story, "pi4", TARGETS)
    story.tell("The wiki stops.")
    services.stopped.add("Wiki")
    story.wait(6 * MINUTE + 30)
    story.happen("The controller restarts.", CONTROLLER_STOP, seconds=20)
    story.wait(40)
    services.read_page("Wiki")
    story.wait(5)
    story.tell("The owner starts the wiki.")
    services.stopped.clear()
    story.wait(3 * MINUTE)
    services.read_page("Wiki")
