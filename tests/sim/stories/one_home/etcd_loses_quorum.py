"""etcd stops on one server, and later on a second one."""

from sim.stories.network_story import NetworkStory
from sim.stories.story import MINUTE


def play(story: NetworkStory) -> None:
    first = story.begin("etcd stops on pi2.", "etcd-stop", "pi2")
    story.wait(2 * MINUTE)
    second = story.begin("etcd stops on pi3.", "etcd-stop", "pi3")
    story.wait(2 * MINUTE)
    story.end("The owner starts etcd on both.", first, second)
