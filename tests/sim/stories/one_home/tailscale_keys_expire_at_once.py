"""The Tailscale keys of three nodes expire in the same minute. The key of pi1 never expires."""

from sim.stories.long_story import LongStory
from sim.stories.story import DAY, HOUR, MINUTE


def play(story: LongStory) -> None:
    nodes, faults = {name: story.fleet.agents[name] for name in ("pi2", "pi3", "pi4")}, []
    story.tell("The keys expire tomorrow, 20 s apart.")
    for number, node in enumerate(nodes.values()):
        node.key_expires_at = story.fleet.now + DAY + number * 20
    story.wait(DAY)
    for name in nodes:
        faults.append(story.begin(f"The key of {name} expires.", "tailscale-down", name))
        story.wait(20)
    story.wait(HOUR)
    for (name, node), fault in zip(nodes.items(), faults, strict=True):
        node.key_expires_at = None
        story.end(f"The owner logs in again on {name}.", fault)
        story.wait(10 * MINUTE)
