"""The owner reboots one of the three etcd members."""

from sim.stories.network_story import NetworkStory


def play(story: NetworkStory) -> None:
    reboot = story.begin("The owner reboots pi2.", "power-shutdown", "pi2")
    story.wait(45)
    story.end("pi2 has booted, and its etcd runs.", reboot)
