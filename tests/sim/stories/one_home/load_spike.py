"""A video job overloads one node for twenty minutes."""

from sim.stories.long_story import LongStory
from sim.stories.story import MINUTE


def play(story: LongStory) -> None:
    job = story.begin("ffmpeg starts on pi4.", "overload", "pi4")
    story.wait(20 * MINUTE)
    story.end("ffmpeg ends.", job)
