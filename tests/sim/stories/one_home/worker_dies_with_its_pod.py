"""A worker loses power. It runs the only pod of an application, which is checked through the ingress."""

from sim.stories.cluster import Cluster
from sim.stories.long_story import LongStory
from sim.stories.services import Services
from sim.stories.story import MINUTE


def play(story: LongStory) -> None:
    cluster = Cluster(story, {"media/jellyfin": "pi4"})
    services = Services(story, "pi3", {"Jellyfin": "http://jellyfin.home.example"})
    away = story.begin("pi4 loses power.", "power-cut", "pi4")
    services.unavailable.add("Jellyfin")
    story.wait(45)
    cluster.not_ready.add("pi4")
    cluster.unready.add("media/jellyfin")
    story.wait(20 * MINUTE)
    story.end("pi4 has booted.", away)
    story.wait(30)
    cluster.not_ready.clear()
    story.wait(90)
    story.change("Jellyfin runs.")
    cluster.unready.clear()
    services.unavailable.clear()
