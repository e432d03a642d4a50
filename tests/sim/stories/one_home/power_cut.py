"""The home loses power for three hours. The router needs two minutes longer than the Pis, and then NTP follows."""

from sim.stories.network_story import NetworkStory
from sim.stories.power import lose_line, switch_off
from sim.stories.story import HOUR, MINUTE


def play(story: NetworkStory) -> None:
    story.wait(MINUTE)
    cut = switch_off(story, "The home loses power.", *story.layout.nodes)
    line = lose_line(story, *story.layout.nodes)
    story.wait(3 * HOUR)
    cut.boot("The Pis have booted, with the time of the cut on their clocks.")
    story.wait(80)
    story.end("The line is back.", *line)
    story.wait(20)
    story.set_clock("NTP sets the clocks.")
    story.wait(6 * MINUTE)
