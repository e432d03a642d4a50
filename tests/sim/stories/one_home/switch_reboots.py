"""The switch reboots for new firmware. Afterwards, the Pis get their addresses one by one."""

from sim.stories.network_story import NetworkStory
from sim.stories.story import MINUTE


def play(story: NetworkStory) -> None:
    ports = {node: story.begin("", "uplink-down", node) for node in story.layout.nodes}
    story.tell("The switch reboots.")
    story.wait(2 * MINUTE)
    for node, seconds in (("pi1", 1), ("pi4", 12), ("pi3", 10), ("pi2", 0)):
        story.end(f"{node} has its address.", ports[node])
        story.wait(seconds)
