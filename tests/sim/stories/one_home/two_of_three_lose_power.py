"""Two of three Pis share a power strip, which is off for ten minutes. vagus has no way to test the home's line."""

from sim.stories.catalog import LAYOUTS
from sim.stories.long_story import LongStory
from sim.stories.story import MINUTE

LAYOUT = LAYOUTS["one_home"]._replace(sites=dict.fromkeys(("pi1", "pi2", "pi3"), "home"), etcd=())


def play(story: LongStory) -> None:
    story.happen("pi2 and pi3 lose power.", "watchdog", "pi2", "pi3", seconds=10 * MINUTE)
