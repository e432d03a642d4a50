"""After a Helm upgrade, an application's only pod cannot pull its image, and the ingress answers with an error."""

from sim.stories.cluster import Cluster
from sim.stories.long_story import LongStory
from sim.stories.services import Services
from sim.stories.story import MINUTE


def play(story: LongStory) -> None:
    cluster = Cluster(story, {"media/jellyfin": "pi4"})
    services = Services(story, "pi3", {"Jellyfin": "http://jellyfin.home.example"})
    story.change("The owner upgrades Jellyfin.")
    cluster.unready.add("media/jellyfin")
    services.unavailable.add("Jellyfin")
    story.wait(40 * MINUTE)
    story.change("The owner rolls back.")
    cluster.unready.clear()
    services.unavailable.clear()
