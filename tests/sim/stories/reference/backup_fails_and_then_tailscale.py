"""A firewall blocks one node's backup. Later, its Tailscale fails too."""

from sim.stories.network_story import NetworkStory
from sim.stories.story import MINUTE


def play(story: NetworkStory) -> None:
    backup = story.begin("A firewall blocks the backup of pi3.", "backup-cut", "pi3")
    story.wait(4 * MINUTE)
    tailscale = story.begin("Tailscale stops carrying the traffic of pi3.", "overlay-cut", "pi3")
    story.wait(3 * MINUTE)
    story.end("Tailscale works again.", tailscale)
    story.wait(2 * MINUTE)
    story.end("The owner repairs the firewall.", backup)
