"""The owner's ntfy server is at home, behind a public name, and the home's line fails."""

from sim.stories.network_story import CHANNEL_DOWN, NetworkStory
from sim.stories.story import MINUTE
from vagus_lab.soak.schedule import LINE_DOWN


def play(story: NetworkStory) -> None:
    faults = story.begin("The line fails.", LINE_DOWN, *story.layout.nodes_at("home")), story.begin("", CHANNEL_DOWN)
    story.wait(5 * MINUTE)
    story.end("The line is back.", *faults)
