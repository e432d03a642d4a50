"""The power fails, but pi3 and pi4 are on a UPS. The router is not. The controller's clock is never set."""

from sim.stories.network_story import NetworkStory
from sim.stories.power import lose_line, switch_off
from sim.stories.story import MINUTE


def play(story: NetworkStory) -> None:
    cut = switch_off(story, "pi1, pi2 and the router lose power.", "pi1", "pi2")
    line = lose_line(story, *story.layout.nodes)
    story.wait(12 * MINUTE)
    cut.boot("pi1 and pi2 have booted.")
    story.wait(MINUTE)
    story.end("The line is back.", *line)
    story.wait(4 * MINUTE)
