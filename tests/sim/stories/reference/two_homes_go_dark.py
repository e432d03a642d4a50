"""Two homes with an etcd member each lose their lines, so that etcd loses its quorum."""

from sim.stories.network_story import NetworkStory
from sim.stories.story import MINUTE


def play(story: NetworkStory) -> None:
    austin = story.begin("The line of the home in Austin fails.", "line-down", "pi3")
    story.wait(3 * MINUTE)
    berlin = story.begin("The line of the home in Berlin fails.", "line-down", "pi4")
    story.wait(3 * MINUTE)
    story.end("Austin's line is back.", austin)
    story.wait(2 * MINUTE)
    story.end("Berlin's line is back.", berlin)
