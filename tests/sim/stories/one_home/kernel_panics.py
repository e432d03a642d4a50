"""A worker's kernel panics, and its watchdog reboots it. Its pod needs two more minutes."""

from sim.stories.cluster import Cluster
from sim.stories.long_story import LongStory
from sim.stories.services import Services


def play(story: LongStory) -> None:
    cluster = Cluster(story, {"media/jellyfin": "pi4"})
    services = Services(story, "pi3", {"Jellyfin": "http://jellyfin.home.example"})
    away = story.begin("The kernel of pi4 panics.", "watchdog", "pi4")
    services.unavailable.add("Jellyfin")
    story.wait(45)
    cluster.not_ready.add("pi4")
    cluster.unready.add("media/jellyfin")
    story.wait(45)
    story.end("pi4 has booted.", away)
    story.wait(30)
    cluster.not_ready.clear()
    story.wait(90)
    story.change("Jellyfin runs.")
    cluster.unready.clear()
    services.unavailable.clear()
