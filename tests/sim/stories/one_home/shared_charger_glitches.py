"""A phone is plugged into the charger of three Pis, which resets them. The controller's Pi has its own supply."""

from sim.stories.network_story import NetworkStory
from sim.stories.power import switch_off


def play(story: NetworkStory) -> None:
    glitch = switch_off(story, "pi2, pi3 and pi4 reset.", "pi2", "pi3", "pi4")
    story.wait(50)
    glitch.boot("They have booted.")
    story.set_clock("")
