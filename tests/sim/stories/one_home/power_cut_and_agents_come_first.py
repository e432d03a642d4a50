"""After a power cut, the agents reach the broker before the controller does. The clock is never set."""

from sim.stories.network_story import NetworkStory
from sim.stories.power import switch_off
from sim.stories.story import MINUTE


def play(story: NetworkStory) -> None:
    cut = switch_off(story, "The home loses power.", *story.layout.nodes)
    story.wait(40 * MINUTE)
    cut.boot("The Pis have booted. The controller starts 20 s later.", controller_late_s=20)
    story.wait(5 * MINUTE)
