"""A Pi boots with an old time, and a firewall blocks its NTP."""

from msgspec.structs import replace

from sim.stories.long_story import LongStory
from sim.stories.story import HOUR, MINUTE
from sim.stories.symptoms import showing


def play(story: LongStory) -> None:
    story.happen("The owner reboots pi3.", "reboot", "pi3", seconds=60)
    with showing(story, "Its clock is behind.", lambda each: replace(each, clock=each.clock - 10 * MINUTE), "pi3"):
        story.wait(5 * HOUR)
    story.tell("The owner allows NTP.")
