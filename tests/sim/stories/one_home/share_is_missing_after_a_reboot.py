"""After a reboot, the share of the NAS is not mounted, so a container cannot start."""

from msgspec.structs import replace

from sim.stories.long_story import LongStory
from sim.stories.story import HOUR
from sim.stories.symptoms import fields, showing, system
from vagus_protocol.messages import Units, Unread, Workload, Workloads

JELLYFIN = Workload(name="container:jellyfin", runtime="docker", state="running")


def play(story: LongStory) -> None:
    dead = (replace(JELLYFIN, state="dead"),)
    failed = fields(units=Units(failed=("mnt-nas.mount",)), workloads=Workloads(broken=dead, listed=dead, revision=1))
    with showing(story, "", fields(workloads=Workloads(listed=(JELLYFIN,))), "pi4"):
        story.happen("The owner reboots pi4.", "reboot", "pi4", seconds=60)
        with (
            showing(
                story, "/mnt/nas is not mounted.", system(unread=(Unread(what="/mnt/nas", cause="not-mounted"),)), "pi4"
            ),
            showing(story, "", failed, "pi4"),
        ):
            story.wait(HOUR)
        story.tell("The owner mounts the share, and starts the container.")
        story.wait(HOUR)
