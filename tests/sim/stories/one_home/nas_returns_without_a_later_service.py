"""A NAS with two checks loses power. The service whose check failed first comes back, and the other does not."""

from sim.stories.network_story import NetworkStory
from sim.stories.services import NAS, Services
from sim.stories.story import MINUTE


def play(story: NetworkStory) -> None:
    services = Services(story, "pi4", {"Jellyfin": f"http://{NAS}:8096", "Immich": f"http://{NAS}:2283"})
    story.tell("The NAS loses power.")
    services.off.add(NAS)
    story.wait(3 * MINUTE)
    story.tell("The NAS is back, but Immich does not start.")
    services.off.clear()
    services.stopped.add("Immich")
    story.wait(6 * MINUTE)
    story.tell("The owner starts Immich.")
    services.stopped.clear()
