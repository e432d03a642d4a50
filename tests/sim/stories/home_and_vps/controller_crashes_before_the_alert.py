"""The controller crashes while the alert about an offline node still waits."""

from sim.stories.network_story import NetworkStory
from sim.stories.story import MINUTE


def play(story: NetworkStory) -> None:
    outage = story.begin("pi3 loses its network.", "uplink-down", "pi3")
    story.wait(MINUTE)
    story.happen("The controller crashes, and systemd restarts it.", "controller-kill", seconds=5)
    story.wait(MINUTE)
    story.end("pi3 is back.", outage)
