"""A NAS with five checks loses power. When it is back, one service does not start, and the checking Pi reboots."""

from sim.stories.network_story import NetworkStory
from sim.stories.services import NAS, Services
from sim.stories.story import MINUTE

PORTS = {"Jellyfin": 8096, "Immich": 2283, "Sonarr": 8989, "Radarr": 7878, "Paperless": 8000}


def play(story: NetworkStory) -> None:
    services = Services(story, "pi4", {name: f"http://{NAS}:{port}" for name, port in PORTS.items()})
    story.tell("The NAS loses power.")
    services.off.add(NAS)
    story.wait(4 * MINUTE)
    story.tell("The NAS is back, but Jellyfin does not start.")
    services.off.clear()
    services.stopped.add("Jellyfin")
    story.wait(4 * MINUTE)
    story.happen("pi4 loses power for 50 s.", "power-cut", "pi4", seconds=50)
    story.wait(MINUTE)
    story.tell("The owner starts Jellyfin.")
    services.stopped.clear()
    story.wait(2 * MINUTE)
