"""The upgrade controller restarts k3s on one server after another."""

from sim.stories.network_story import NetworkStory
from sim.stories.story import MINUTE


def play(story: NetworkStory) -> None:
    for node in story.layout.etcd:
        story.happen(f"k3s restarts on {node}.", "etcd-stop", node, seconds=30)
        story.wait(45)
    story.wait(6 * MINUTE)
