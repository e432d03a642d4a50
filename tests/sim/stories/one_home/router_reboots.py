"""The router reboots. The Pis have a switch of their own, and keep their addresses."""

from sim.stories.network_story import DNS_DOWN, NetworkStory
from sim.stories.story import MINUTE
from vagus_lab.soak.schedule import LINE_DOWN


def play(story: NetworkStory) -> None:
    dns = story.begin("The router reboots, and its DNS server with it.", DNS_DOWN, *story.layout.nodes)
    line = story.begin("", LINE_DOWN, *story.layout.nodes)
    story.wait(3 * MINUTE)
    story.end("The line is back.", line)
    story.wait(20)
    story.end("The router's DNS server works.", dns)
