"""The controller is restarted while one node's traffic is on the backup."""

from sim.stories.network_story import NetworkStory
from sim.stories.story import MINUTE


def play(story: NetworkStory) -> None:
    cut = story.begin("Tailscale stops carrying the traffic of pi2.", "overlay-cut", "pi2")
    story.wait(2 * MINUTE)
    story.happen("The owner restarts the controller.", "controller-stop", seconds=5)
    story.wait(2 * MINUTE)
    story.end("Tailscale works again.", cut)
