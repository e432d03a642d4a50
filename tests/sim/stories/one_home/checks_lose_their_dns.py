"""The home's Pi-hole loses power, so that no checked name can be looked up. The services themselves keep working."""

from sim.stories.network_story import DNS_DOWN, NetworkStory
from sim.stories.services import Services
from sim.stories.story import MINUTE

PI_HOLE = "192.168.1.2"
TARGETS = {
    "Blog": "https://blog.example",
    "Nextcloud": "https://cloud.home.example",
    "Photos": "https://photos.home.example",
    "Pi-hole (DNS)": f"dns://{PI_HOLE}/example.org",
}


def play(story: NetworkStory) -> None:
    services = Services(story, "pi4", TARGETS)
    outage = story.begin("The Pi-hole loses power.", DNS_DOWN, *story.layout.nodes)
    services.off.add(PI_HOLE)
    story.wait(8 * MINUTE)
    story.end("The Pi-hole is back.", outage)
    services.off.clear()
    story.wait(2 * MINUTE)
