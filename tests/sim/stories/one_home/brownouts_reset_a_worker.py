"""Under load, a worker's voltage dips until it resets."""

from sim.stories.long_story import LongStory
from sim.stories.story import MINUTE


def play(story: LongStory) -> None:
    for minutes in (50, 75, 35, 90, 45, 60, 70, 55):
        story.happen("The voltage of pi4 dips, and it resets.", "voltage-dip", "pi4", seconds=20)
        story.happen("", "watchdog", "pi4", seconds=50)
        story.wait(minutes * MINUTE)
    story.tell("The owner has replaced the power supply.")
