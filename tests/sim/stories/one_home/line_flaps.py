"""The line keeps losing its signal one evening."""

from sim.stories.network_story import NetworkStory
from sim.stories.story import MINUTE
from vagus_lab.soak.schedule import LINE_DOWN


def play(story: NetworkStory) -> None:
    for seconds, minutes in ((90, 4), (200, 3), (40, 6), (150, 3), (100, 5), (180, 0)):
        story.happen(f"The line is down for {seconds} s.", LINE_DOWN, *story.layout.nodes, seconds=seconds)
        story.wait(minutes * MINUTE)
