"""Tailscale between two homes flips between a direct connection and a DERP relay for two hours."""

import random

from sim.stories.long_story import LongStory
from sim.stories.story import HOUR, MINUTE


def play(story: LongStory) -> None:
    between = random.Random(1).randint
    story.tell("pi2 and pi3 are relayed for 2 to 7 minutes, and then direct for 2 to 12, over and over.")
    while story.elapsed_s < 2 * HOUR:
        story.happen("", "relayed", "pi2", "pi3", seconds=between(2, 7) * MINUTE)
        story.wait(between(2, 12) * MINUTE)
    story.tell("The direct connection stays.")
