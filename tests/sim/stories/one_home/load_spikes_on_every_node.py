"""Two different programs overload all nodes at once. The owner raises the threshold of one node."""

from sim.stories.long_story import LongStory
from sim.stories.story import MINUTE
from vagus_controller.config import Threshold


def play(story: LongStory) -> None:
    video = story.begin("ffmpeg starts on pi1 and pi2.", "overload", "pi1", "pi2")
    backup = story.begin("restic starts on pi3 and pi4.", "backup-job", "pi3", "pi4")
    story.wait(5 * MINUTE)
    story.tell("The owner raises the load threshold of pi4.")
    story.fleet._configure(thresholds=(Threshold(scope="node", target="pi4", load_per_core=10.0),))
    story.wait(5 * MINUTE)
    story.end("Both programs end.", video, backup)
