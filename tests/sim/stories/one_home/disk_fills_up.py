"""A disk fills up over two hours, until the owner frees some space."""

from sim.stories.long_story import LongStory
from sim.stories.story import HOUR, MINUTE


def play(story: LongStory) -> None:
    low = story.begin("The disk of pi2 is 91% full.", "disk-low", "pi2")
    story.wait(2 * HOUR)
    full = story.begin("The disk is full.", "disk-full", "pi2")
    story.wait(30 * MINUTE)
    story.end("The owner deletes old images.", low, full)
