"""After a power cut, one of the etcd members does not boot. The owner repairs it a little later."""

from sim.stories.network_story import NetworkStory
from sim.stories.power import switch_off
from sim.stories.story import MINUTE


def play(story: NetworkStory) -> None:
    cut = switch_off(story, "The home loses power.", *story.layout.nodes)
    story.wait(20 * MINUTE)
    cut.boot("All Pis but pi3 have booted.", "pi1", "pi2", "pi4")
    story.set_clock("NTP sets the clocks.")
    story.wait(8 * MINUTE)
    cut.boot("pi3 has booted.", "pi3")
