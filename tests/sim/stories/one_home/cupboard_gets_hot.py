"""In a heat wave, the Pis in a cupboard overheat every afternoon, one after another."""

from contextlib import ExitStack

from sim.stories.long_story import LongStory
from sim.stories.story import HOUR, MINUTE
from sim.stories.symptoms import showing, system
from vagus_protocol.messages import Throttling


def play(story: LongStory) -> None:
    hot = system(temperature_c=83.0, throttling=Throttling(soft_temp_limit=True, frequency_capped=True))
    story.wait(10 * HOUR)
    for _ in range(3):
        with ExitStack() as afternoon:
            for node in ("pi2", "pi1", "pi3", "pi4"):
                afternoon.callback(story.wait, 10 * MINUTE)
                afternoon.enter_context(showing(story, f"{node} reaches 83 °C.", hot, node))
                story.wait(15 * MINUTE)
            story.wait(140 * MINUTE)
            story.tell("The cupboard cools down.")
        story.wait(20 * HOUR)
