"""Two Tailscale keys expire. After the owner has logged in on both nodes, Tailscale on one of them stays down."""

from sim.stories.long_story import LongStory
from sim.stories.story import MINUTE


def play(story: LongStory) -> None:
    nodes, faults = {name: story.fleet.agents[name] for name in ("pi3", "pi4")}, []
    for name, node in nodes.items():
        node.key_expires_at = story.fleet.now
        faults.append(story.begin(f"The key of {name} expires.", "tailscale-down", name))
    story.wait(10 * MINUTE)
    for node in nodes.values():
        node.key_expires_at = None
    story.end("The owner logs in again on both. Only pi3 recovers.", faults[0])
    story.wait(10 * MINUTE)
    story.end("Tailscale on pi4 recovers.", faults[1])
