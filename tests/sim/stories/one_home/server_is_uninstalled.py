"""The owner uninstalls k3s on one of the three servers, which stays a member of etcd."""

from msgspec.structs import replace

from sim.stories.long_story import LongStory
from sim.stories.story import HOUR, MINUTE


def play(story: LongStory) -> None:
    members, agent = story.fleet.etcd._members, story.fleet.agents["pi3"]
    for number, name in enumerate(members):
        members[name] = replace(members[name], name=f"{name}-3f2a91b{number}")
    story.begin("The owner runs k3s-uninstall.sh on pi3.", "etcd-upgrade", "pi3")
    story.wait(4 * MINUTE)
    story.tell("Discovery finds no k3s on pi3, and the agent stops querying etcd.")
    agent._etcd = lambda: None
    story.fleet._wake(story.fleet._active[0])
    story.wait(2 * HOUR)
    story.tell("The owner runs `sudo kubectl delete node pi3`.")
    del members["pi3"]
    story.fleet._wake(story.fleet._active[0])
