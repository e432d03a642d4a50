"""The switch of all Pis but the controller's fails. When it is replaced, the cable of one Pi is forgotten."""

from sim.stories.catalog import LAYOUTS
from sim.stories.long_story import LongStory
from sim.stories.story import MINUTE

LAYOUT = LAYOUTS["one_home"]._replace(sites={f"pi{n}": "home" for n in range(1, 6)}, etcd=("pi1",))


def play(story: LongStory) -> None:
    story.tell("The switch of pi2, pi3, pi4 and pi5 fails.")
    *others, last = (story.begin("", "drop-out", node) for node in story.layout.nodes[1:])
    story.wait(20 * MINUTE)
    story.end("The owner replaces the switch.", *others)
    story.wait(20 * MINUTE)
    story.end("The owner plugs in pi5.", last)
