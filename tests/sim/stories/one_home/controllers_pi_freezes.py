"""The controller's Pi freezes, and the owner pulls its plug. It does so three more times that night."""

from sim.stories.network_story import NetworkStory
from sim.stories.power import switch_off
from sim.stories.story import MINUTE


def play(story: NetworkStory) -> None:
    for frozen_s in (25 * MINUTE, 2 * MINUTE, 2 * MINUTE, 2 * MINUTE):
        freeze = switch_off(story, "pi1 freezes.", "pi1")
        story.wait(frozen_s)
        freeze.boot("pi1 has been power-cycled, and has booted.")
        story.set_clock("NTP sets the clock.")
        story.wait(6 * MINUTE)
