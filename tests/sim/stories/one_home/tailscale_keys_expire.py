"""The Tailscale keys of all nodes expire on one day, while the owner is away."""

from sim.stories.long_story import LongStory
from sim.stories.story import DAY, HOUR, MINUTE


def play(story: LongStory) -> None:
    nodes, faults = story.fleet.agents, []
    story.tell("The keys expire tomorrow, an hour apart.")
    for number, node in enumerate(nodes.values()):
        node.key_expires_at = story.fleet.now + DAY + number * HOUR
    story.wait(DAY)
    for name in nodes:
        faults.append(story.begin(f"The key of {name} expires.", "tailscale-down", name))
        story.wait(HOUR)
    story.wait(2 * DAY)
    for (name, node), fault in zip(nodes.items(), faults, strict=True):
        node.key_expires_at = story.fleet.now + 180 * DAY
        story.end(f"The owner logs in again on {name}.", fault)
        story.wait(2 * MINUTE)
