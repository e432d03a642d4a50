"""A dying SD card stalls for minutes at a time, until the owner replaces it."""

import random

from sim.stories.long_story import LongStory
from sim.stories.story import HOUR, MINUTE


def play(story: LongStory) -> None:
    between = random.Random(1).randint
    story.tell("For six hours, the card of pi4 stalls for 2 to 6 minutes at a time.")
    while story.elapsed_s < 6 * HOUR:
        story.happen("", "card-stall", "pi4", seconds=between(2, 6) * MINUTE)
        story.wait(between(5, 25) * MINUTE)
    story.happen("The owner shuts pi4 down, and replaces the card.", "reboot", "pi4", seconds=90)
