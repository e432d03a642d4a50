"""A cron job reboots all Pis every night. In the third night, one of them hangs."""

from sim.stories.catalog import LAYOUTS
from sim.stories.long_story import LongStory
from sim.stories.story import DAY, HOUR

LAYOUT = LAYOUTS["one_home"]._replace(etcd=())


def play(story: LongStory) -> None:
    for hangs in (False, False, True):
        story.tell("All Pis reboot.")
        away = {"pi1": [story.begin("", "controller-stop")]}
        for node in story.layout.nodes:
            away.setdefault(node, []).append(story.begin("", "reboot", node))
        story.wait(40)
        for node in ("pi2", "pi1", "pi4"):
            story.end("", *away[node])
            story.wait(8)
        if hangs:
            story.tell("pi3 hangs.")
            story.wait(3 * HOUR)
        story.end("The owner power-cycles pi3." * hangs, *away["pi3"])
        story.wait(HOUR if hangs else DAY - 64)
