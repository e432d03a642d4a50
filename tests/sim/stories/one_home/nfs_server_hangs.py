"""The NAS is off for half an hour. On three Pis, every task that touches its share hangs."""

from sim.stories.long_story import LongStory
from sim.stories.story import MINUTE
from sim.stories.symptoms import showing, system


def play(story: LongStory) -> None:
    hangs = system(blocked=14, active_mean=14.5, load1=14.0)
    with showing(story, "The NAS goes off.", hangs, "pi1", "pi2", "pi3"):
        story.wait(30 * MINUTE)
    story.tell("The NAS is back.")
