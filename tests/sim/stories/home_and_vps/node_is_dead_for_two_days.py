"""A node's power supply dies, and the new one arrives two days later."""

from sim.stories.long_story import LongStory
from sim.stories.story import DAY


def play(story: LongStory) -> None:
    dead = story.begin("The power supply of pi3 dies.", "power-cut", "pi3")
    story.wait(2 * DAY)
    story.end("pi3 has booted, and its etcd runs.", dead)
