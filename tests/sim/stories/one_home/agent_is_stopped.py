"""The owner stops one agent, and forgets it for five minutes. The node itself keeps working."""

from sim.stories.network_story import NetworkStory
from sim.stories.story import MINUTE


def play(story: NetworkStory) -> None:
    stop = story.begin("The owner stops the agent of pi4.", "agent-stop", "pi4")
    story.wait(5 * MINUTE)
    story.end("The owner starts the agent.", stop)
