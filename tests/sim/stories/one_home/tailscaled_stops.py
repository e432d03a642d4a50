"""tailscaled stops on one node, and the owner starts it again."""

from sim.stories.network_story import NetworkStory
from sim.stories.story import MINUTE


def play(story: NetworkStory) -> None:
    stop = story.begin("tailscaled stops on pi3.", "tailscaled-stop", "pi3")
    story.wait(4 * MINUTE)
    story.end("The owner starts tailscaled.", stop)
