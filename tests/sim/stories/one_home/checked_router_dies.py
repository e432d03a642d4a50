"""The router, which has a check, hangs for six minutes. The Pis have a switch of their own."""

from sim.stories.network_story import NetworkStory
from sim.stories.services import Services
from sim.stories.story import MINUTE
from vagus_lab.soak.schedule import LINE_DOWN

ROUTER = "192.168.1.1"


def play(story: NetworkStory) -> None:
    services = Services(story, "pi4", {"Router": f"http://{ROUTER}"})
    services.off.add(ROUTER)
    line = story.begin("The router hangs.", LINE_DOWN, *story.layout.nodes)
    story.wait(6 * MINUTE)
    services.off.clear()
    story.end("The owner has restarted the router.", line)
    story.wait(2 * MINUTE)
