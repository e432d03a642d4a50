"""The owner reboots the VPS, which runs the controller and the broker."""

from sim.stories.network_story import NetworkStory


def play(story: NetworkStory) -> None:
    reboot = story.begin("The owner reboots the VPS.", "power-shutdown", "vps")
    story.wait(40)
    story.end("The VPS has booted.", reboot)
