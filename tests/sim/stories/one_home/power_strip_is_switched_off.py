"""Someone switches off the power strip of two etcd members. Afterwards, they boot one by one."""

from sim.stories.network_story import NetworkStory
from sim.stories.power import switch_off
from sim.stories.story import MINUTE


def play(story: NetworkStory) -> None:
    strip = switch_off(story, "pi2 and pi3 lose power.", "pi2", "pi3")
    story.wait(3 * MINUTE)
    strip.boot("pi2 has booted.", "pi2")
    story.wait(30)
    strip.boot("pi3 has booted.", "pi3")
    story.set_clock("")
