"""Tailscale's coordination server is down while the line works."""

from sim.stories.network_story import COORDINATION_DOWN, NetworkStory
from sim.stories.story import MINUTE


def play(story: NetworkStory) -> None:
    outage = story.begin("The coordination server fails.", COORDINATION_DOWN)
    story.wait(32 * MINUTE)
    story.end("The server is back.", outage)
