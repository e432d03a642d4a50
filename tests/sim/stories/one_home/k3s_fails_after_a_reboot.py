"""After a reboot for updates, k3s does not start until the owner repairs it."""

from sim.stories.long_story import LongStory
from sim.stories.story import MINUTE


def play(story: LongStory) -> None:
    story.fleet.etcd.embed_in_k3s()
    story.wait(MINUTE)
    k3s = story.begin("", "etcd-upgrade", "pi2")
    story.happen("The owner reboots pi2.", "reboot", "pi2", seconds=60)
    story.tell("pi2 has booted, but k3s does not start.")
    story.wait(20 * MINUTE)
    story.end("The owner starts k3s on pi2.", k3s)
