"""Tailscale recovers while the controller has no broker. The owner then moves all traffic by hand."""

from sim.stories.network_story import NetworkStory
from sim.stories.story import MINUTE


def play(story: NetworkStory) -> None:
    cut = story.begin("Tailscale stops carrying the traffic of pi2.", "overlay-cut", "pi2")
    story.wait(2 * MINUTE)
    broker = story.begin("The broker stops.", "broker-kill")
    story.wait(10)
    story.end("Tailscale works again.", cut)
    story.wait(2 * MINUTE)
    story.end("The broker starts.", broker)
    story.wait(2 * MINUTE)
    story.tell("The owner moves all traffic to the backup.")
    story.fleet.controller.command("plan", "backup")
    story.wait(MINUTE)
    story.tell("The owner moves the traffic back.")
    story.fleet.controller.command("plan", "overlay")
