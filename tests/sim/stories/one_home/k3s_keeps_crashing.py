"""For six hours, k3s on one server loses its lease every 20 minutes and exits. systemd restarts it."""

from sim.stories.long_story import LongStory
from sim.stories.story import MINUTE
from sim.stories.symptoms import fields, showing
from vagus_protocol.messages import Units


def play(story: LongStory) -> None:
    crash(story, 2)
    loop = fields(units=Units(restarting=("k3s.service",), restarting_s={"k3s.service": 40 * MINUTE}))
    with showing(story, "", loop, "pi2"):
        crash(story, 16)
        story.tell("The owner has fixed the cause.")
        story.wait(20 * MINUTE)


def crash(story: LongStory, times: int) -> None:
    for _ in range(times):
        story.happen("k3s exits on pi2.", "etcd-upgrade", "pi2", seconds=30)
        story.wait(20 * MINUTE - 30)
