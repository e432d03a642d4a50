"""After a power cut, the line stays down for another 25 minutes."""

from sim.stories.network_story import NetworkStory
from sim.stories.power import lose_line, switch_off
from sim.stories.story import HOUR, MINUTE


def play(story: NetworkStory) -> None:
    cut = switch_off(story, "The home loses power.", *story.layout.nodes)
    line = lose_line(story, *story.layout.nodes)
    story.wait(2 * HOUR)
    cut.boot("The Pis have booted.")
    story.wait(25 * MINUTE)
    story.end("The line is back.", *line)
    story.wait(30)
    story.set_clock("NTP sets the clocks.")
