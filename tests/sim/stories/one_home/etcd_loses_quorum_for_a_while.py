"""etcd is at risk, loses its quorum for 50 s, and is at risk again. Ten minutes later, it is only at risk."""

from sim.stories.network_story import NetworkStory
from sim.stories.story import MINUTE


def play(story: NetworkStory) -> None:
    first = story.begin("etcd stops on pi2.", "etcd-stop", "pi2")
    story.wait(75)
    story.happen("etcd stops on pi3 for 50 s.", "etcd-stop", "pi3", seconds=50)
    story.wait(30)
    story.end("The owner starts etcd on pi2.", first)
    story.wait(10 * MINUTE)
    story.happen("etcd stops on pi2 for two minutes.", "etcd-stop", "pi2", seconds=2 * MINUTE)
