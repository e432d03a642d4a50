"""Two faults end while the controller is stopped, so that their true length is unknown. A third one goes on."""

from sim.stories.long_story import LongStory
from sim.stories.story import HOUR, MINUTE


def play(story: LongStory) -> None:
    disk = story.begin("The disk of pi2 is 91% full.", "disk-low", "pi2")
    job = story.begin("ffmpeg starts on pi4.", "overload", "pi4")
    player = story.begin("player.service fails on pi3.", "player-fails", "pi3")
    story.wait(10 * MINUTE)
    stop = story.begin("The owner stops the controller.", "controller-stop")
    story.wait(10 * MINUTE)
    story.end("The owner ends ffmpeg, and deletes old images.", disk, job)
    story.wait(8 * HOUR)
    story.end("The owner starts the controller.", stop)
    story.wait(10 * MINUTE)
    story.end("The owner restarts player.service.", player)
