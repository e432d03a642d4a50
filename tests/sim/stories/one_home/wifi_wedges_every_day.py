"""A worker's Wi-Fi wedges once a day, until a script on it gives up and reboots it."""

from sim.stories.long_story import LongStory
from sim.stories.story import HOUR, MINUTE


def play(story: LongStory) -> None:
    for hours in (19, 27, 1):
        wedged = story.begin("The Wi-Fi of pi4 wedges.", "drop-out", "pi4")
        story.wait(20 * MINUTE)
        reboot = story.begin("A script reboots pi4.", "reboot", "pi4")
        story.wait(50)
        story.end("", wedged, reboot)
        story.wait(hours * HOUR)
