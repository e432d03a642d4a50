"""The home's line fails while the fleet checks three outside sites, which keep working."""

from sim.stories.network_story import NetworkStory
from sim.stories.services import NAS, Services
from sim.stories.story import MINUTE
from vagus_lab.soak.schedule import LINE_DOWN

TARGETS = {
    "Blog": "https://blog.example",
    "Shop": "https://shop.example",
    "Mail": "mail.example:993",
    "Proxmox": f"https://{NAS}:8006",
}


def play(story: NetworkStory) -> None:
    Services(story, "pi4", TARGETS)
    outage = story.begin("The line fails.", LINE_DOWN, *story.layout.nodes)
    story.wait(8 * MINUTE)
    story.end("The line is back.", outage)
    story.wait(2 * MINUTE)
