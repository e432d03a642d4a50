"""Two etcd members lose their direct connection, and Tailscale relays their traffic for five minutes."""

from sim.stories.network_story import NetworkStory
from sim.stories.story import MINUTE


def play(story: NetworkStory) -> None:
    story.tell("Tailscale relays the traffic between pi1 and pi3 through DERP.")
    story.fleet.relayed("pi1", "pi3", True)
    story.wait(5 * MINUTE)
    story.tell("The connection is direct again.")
    story.fleet.relayed("pi1", "pi3", False)
