"""k3s on the controller's Pi, which is the only server, fails at every start for an hour."""

from sim.stories.catalog import LAYOUTS
from sim.stories.long_story import LongStory
from sim.stories.story import HOUR, MINUTE
from sim.stories.symptoms import fields, showing
from vagus_protocol.messages import Units

LAYOUT = LAYOUTS["one_home"]._replace(etcd=("pi1",))


def play(story: LongStory) -> None:
    story.fleet.etcd.embed_in_k3s()
    story.wait(MINUTE)
    k3s = story.begin("k3s exits on pi1, and fails at every start.", "etcd-upgrade", "pi1")
    story.wait(3 * MINUTE)
    with showing(story, "", fields(units=Units(restarting=("k3s.service",), restarting_s={"k3s.service": 170})), "pi1"):
        story.wait(HOUR)
        story.end("The owner has repaired k3s.", k3s)
        story.wait(90)
