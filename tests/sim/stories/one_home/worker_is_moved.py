"""The owner shuts a worker down, and carries it to another room."""

from sim.stories.long_story import LongStory
from sim.stories.story import MINUTE


def play(story: LongStory) -> None:
    story.happen("The owner shuts pi4 down for ten minutes.", "reboot", "pi4", seconds=10 * MINUTE)
