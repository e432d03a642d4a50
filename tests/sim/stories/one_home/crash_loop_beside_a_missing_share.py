"""After a reboot, the share of the NAS is not mounted. An unrelated crash loop takes longer to find."""

from sim.stories.long_story import LongStory
from sim.stories.story import HOUR, MINUTE
from sim.stories.symptoms import fields, showing, system
from vagus_protocol.messages import Units, Unread

MISSING = system(unread=(Unread(what="/mnt/nas", cause="not-mounted"),))
CRASHING = fields(units=Units(restarting=("zigbee.service",), restarting_s={"zigbee.service": 6 * MINUTE}))


def play(story: LongStory) -> None:
    story.happen("The owner reboots pi4.", "reboot", "pi4", seconds=60)
    with showing(story, "/mnt/nas is not mounted, and zigbee.service crashes once a minute.", MISSING, "pi4"):
        story.wait(6 * MINUTE)
        with showing(story, "", CRASHING, "pi4"):
            story.wait(HOUR)
    story.tell("The owner mounts the share, and repairs the service.")
    story.wait(HOUR)
