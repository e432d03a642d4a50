"""An upgrade stops Docker on a NAS without an agent. The NAS stays on, and refuses the connections of six checks."""

from sim.stories.network_story import NetworkStory
from sim.stories.services import NAS, Services
from sim.stories.story import MINUTE

PORTS = {"Jellyfin": 8096, "Immich": 2283, "Sonarr": 8989, "Radarr": 7878, "Paperless": 8000, "Vaultwarden": 8080}


def play(story: NetworkStory) -> None:
    services = Services(story, "pi4", {name: f"http://{NAS}:{port}" for name, port in PORTS.items()})
    story.tell("Docker stops.")
    services.stopped |= set(PORTS)
    story.wait(4 * MINUTE)
    story.tell("The owner starts Docker.")
    services.stopped.clear()
    story.wait(2 * MINUTE)
