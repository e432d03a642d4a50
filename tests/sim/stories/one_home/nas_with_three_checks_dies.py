"""A NAS without an agent loses power. Three checks lead to it, and a fourth to the router."""

from sim.stories.network_story import NetworkStory
from sim.stories.services import NAS, Services
from sim.stories.story import MINUTE

TARGETS = {
    "Nextcloud": "https://cloud.home.example",
    "Proxmox": f"https://{NAS}:8006",
    "Backups": f"{NAS}:445",
    "Router": "http://192.168.1.1",
}


def play(story: NetworkStory) -> None:
    services = Services(story, "pi4", TARGETS)
    story.tell("The NAS loses power.")
    services.off.add(NAS)
    story.wait(6 * MINUTE)
    story.tell("The NAS is back.")
    services.off.clear()
    story.wait(2 * MINUTE)
