"""The kernel makes an SD card read-only, and the owner reboots the node."""

from sim.stories.long_story import LongStory
from sim.stories.story import HOUR


def play(story: LongStory) -> None:
    read_only = story.begin("The root filesystem of pi4 becomes read-only.", "read-only", "pi4")
    story.wait(HOUR)
    reboot = story.begin("The owner reboots pi4.", "reboot", "pi4")
    story.wait(50)
    story.end("pi4 has booted, with a writable filesystem.", read_only, reboot)
