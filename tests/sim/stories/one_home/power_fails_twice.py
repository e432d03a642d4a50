"""The power returns for a minute, and fails again."""

from sim.stories.network_story import NetworkStory
from sim.stories.power import lose_line, switch_off
from sim.stories.story import MINUTE


def play(story: NetworkStory) -> None:
    cut = switch_off(story, "The home loses power.", *story.layout.nodes)
    line = lose_line(story, *story.layout.nodes)
    story.wait(10 * MINUTE)
    cut.boot("The Pis have booted.")
    story.wait(20)
    cut = switch_off(story, "The power fails again.", *story.layout.nodes)
    story.wait(30 * MINUTE)
    cut.boot("The Pis have booted.")
    story.wait(MINUTE)
    story.end("The line is back.", *line)
    story.wait(20)
    story.set_clock("NTP sets the clocks.")
    story.wait(4 * MINUTE)
