"""The hardware watchdog resets the controller's Pi three times within minutes."""

from sim.stories.network_story import NetworkStory
from sim.stories.power import switch_off
from sim.stories.story import MINUTE


def play(story: NetworkStory) -> None:
    for minutes in (4, 3, 1):
        reset = switch_off(story, "pi1 resets.", "pi1")
        story.wait(60)
        reset.boot("")
        story.set_clock("")
        story.wait(minutes * MINUTE)
