"""Two Pis are on Wi-Fi, and their access point is away for five minutes every night."""

from sim.stories.catalog import LAYOUTS
from sim.stories.long_story import LongStory
from sim.stories.story import DAY, MINUTE

LAYOUT = LAYOUTS["one_home"]._replace(etcd=())


def play(story: LongStory) -> None:
    for _ in range(3):
        story.happen("pi3 and pi4 lose their Wi-Fi.", "drop-out", "pi3", "pi4", seconds=5 * MINUTE)
        story.wait(DAY - 5 * MINUTE)
