"""A script reboots the second etcd member before k3s is back on the first."""

from sim.stories.long_story import LongStory


def play(story: LongStory) -> None:
    first = story.begin("", "etcd-upgrade", "pi2")
    story.happen("pi2 reboots.", "reboot", "pi2", seconds=60)
    story.tell("pi2 has booted, and k3s is starting.")
    story.wait(10)
    second = story.begin("", "etcd-upgrade", "pi3")
    story.happen("pi3 reboots.", "reboot", "pi3", seconds=60)
    story.end("pi3 has booted, and k3s runs on pi2.", first)
    story.wait(30)
    story.end("k3s runs on pi3.", second)
