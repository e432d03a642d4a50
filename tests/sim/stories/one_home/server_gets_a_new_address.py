"""After a reboot, the router gives a server a new address. Its k3s keeps failing until the owner reserves one."""

from sim.stories.long_story import LongStory
from sim.stories.story import HOUR, MINUTE
from sim.stories.symptoms import fields, showing
from vagus_protocol.messages import Units


def play(story: LongStory) -> None:
    k3s = story.begin("", "etcd-upgrade", "pi2")
    story.happen("The owner reboots pi2.", "reboot", "pi2", seconds=60)
    story.tell("pi2 has booted with a new address, and k3s cannot join the cluster.")
    story.wait(3 * MINUTE)
    with showing(story, "", fields(units=Units(restarting=("k3s.service",), restarting_s={"k3s.service": 150})), "pi2"):
        story.wait(HOUR)
        reboot = story.begin("The owner reserves the old address, and reboots pi2.", "reboot", "pi2")
    story.wait(60)
    story.end("", reboot)
    story.wait(40)
    story.end("k3s runs on pi2.", k3s)
