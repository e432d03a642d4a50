"""The Tailscale keys of all nodes expire on one day, because the nodes were set up together. The owner acts late."""

from sim.stories.long_story import LongStory
from sim.stories.story import DAY, HOUR, MINUTE


def play(story: LongStory) -> None:
    nodes = story.fleet.agents.values()
    story.tell("The keys expire in 14 days, within three hours of each other.")
    for number, node in enumerate(nodes):
        node.key_expires_at = story.fleet.now + 14 * DAY + (4 - number) * HOUR
    story.wait(13 * DAY)
    story.tell("The owner disables key expiry for one node after the other.")
    for node in reversed(nodes):
        node.key_expires_at = None
        story.wait(3 * MINUTE)
