"""The controller's Pi is off for 50 s while a service is down. Its clock stands still, until NTP sets it."""

from sim.stories.check_pages import ServicesWithPages
from sim.stories.network_story import NetworkStory
from sim.stories.power import switch_off
from sim.stories.story import MINUTE

TARGETS = {"Wiki": "http://192.168.1.20:8082"}


def play(story: NetworkStory) -> None:
    services = ServicesWithPages(story, "pi4", TARGETS)
    story.tell("The wiki stops.")
    services.stopped.add("Wiki")
    story.wait(3 * MINUTE)
    cut = switch_off(story, "Someone unplugs pi1.", "pi1")
    story.wait(50)
    cut.boot("pi1 has booted.")
    story.wait(20)
    story.set_clock("NTP sets the clock.")
    story.wait(3 * MINUTE)
    story.tell("The owner starts the wiki.")
    services.stopped.clear()
    story.wait(2 * MINUTE)
    services.read_page("Wiki")
    story.read_events("pi1")
