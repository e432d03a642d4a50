"""apt upgrades Tailscale on all Pis at once."""

from sim.stories.network_story import NetworkStory
from sim.stories.story import MINUTE


def play(story: NetworkStory) -> None:
    stops = []
    for node in story.layout.nodes:
        stops.append(story.begin(f"tailscaled restarts on {node}.", "tailscaled-stop", node))
        story.wait(2)
    story.wait(2)
    for stop in stops:
        story.end("", stop)
        story.wait(2)
    story.wait(3 * MINUTE)
