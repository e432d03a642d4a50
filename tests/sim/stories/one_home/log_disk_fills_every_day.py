"""The small RAM disk for the logs of the controller's Pi is full each evening, until logrotate runs."""

from sim.stories.long_story import LongStory
from sim.stories.story import HOUR
from sim.stories.symptoms import Symptom, showing, system
from vagus_protocol.messages import Disk


def play(story: LongStory) -> None:
    with showing(story, "", logs(0.3), "pi1"):
        for _ in range(4):
            story.wait(17 * HOUR)
            with showing(story, "/var/log is 92 % full.", logs(0.92), "pi1"):
                story.wait(HOUR)
            with showing(story, "/var/log is full.", logs(1.0), "pi1"):
                story.wait(3 * HOUR)
            story.tell("logrotate runs.")
            story.wait(3 * HOUR)


def logs(used: float) -> Symptom:
    ram_disk = Disk(mount="/var/log", used=used, free_bytes=round(2**27 * (1 - used)))
    return system(disks=(Disk(mount="/", used=0.3, free_bytes=2**34), ram_disk))
