"""All Pis hang on one USB charger, whose voltage sags three times in a day."""

from sim.stories.long_story import LongStory
from sim.stories.story import HOUR


def play(story: LongStory) -> None:
    for hours in (3, 5, 1):
        story.happen("The voltage of all Pis dips for 30 s.", "voltage-dip", *story.layout.nodes, seconds=30)
        story.wait(hours * HOUR)
