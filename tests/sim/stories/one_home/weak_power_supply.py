"""A weak power supply dips once an hour, until the owner replaces it."""

from sim.stories.long_story import LongStory
from sim.stories.story import HOUR


def play(story: LongStory) -> None:
    for _ in range(6):
        story.happen("The voltage of pi3 dips for 20 s.", "voltage-dip", "pi3", seconds=20)
        story.wait(HOUR - 20)
    story.tell("The owner has replaced the power supply.")
