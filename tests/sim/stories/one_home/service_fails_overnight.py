"""A service fails at night. The owner sees the message in the morning, and repairs it in the evening."""

from sim.stories.long_story import LongStory
from sim.stories.story import HOUR


def play(story: LongStory) -> None:
    failure = story.begin("sync.service fails on pi4.", "sync-fails", "pi4")
    story.wait(5 * HOUR)
    story.acknowledge()
    story.wait(11 * HOUR)
    story.end("The owner starts the service.", failure)
