"""Two nightly jobs and a player fail. A reboot cures the player, and only makes systemd forget the jobs' failures."""

from sim.stories.long_story import LongStory
from sim.stories.story import HOUR
from sim.stories.symptoms import fields, showing
from vagus_protocol.messages import ActiveServices, Units, Workload, Workloads

JOB = Workload(name="user:pi/restic.service", runtime="systemd", state="dead")
FAILED = fields(
    units=Units(failed=("player.service", "sync.service")), workloads=Workloads(broken=(JOB,), listed=(JOB,))
)
PLAYER = ActiveServices(running=("player.service",))


def play(story: LongStory) -> None:
    with showing(story, "player.service, sync.service and the user's restic.service fail on pi4.", FAILED, "pi4"):
        story.wait(3 * HOUR)
        away = story.begin("The owner reboots pi4.", "reboot", "pi4")
        story.wait(60)
    with showing(story, "", fields(units=Units(active=PLAYER)), "pi4"):
        story.end("pi4 has booted, and the player runs.", away)
        story.wait(21 * HOUR)
        with showing(story, "sync.service fails again.", fields(units=Units(failed=("sync.service",))), "pi4"):
            story.wait(2 * HOUR)
        story.tell("The owner repairs the job, and runs it.")
        story.wait(HOUR)
