"""Two jobs push every five minutes. The controller misses one run. Then both stop, and one returns with an error."""

from sim.stories.jobs import Jobs
from sim.stories.network_story import CONTROLLER_STOP, NetworkStory
from sim.stories.story import MINUTE


def play(story: NetworkStory) -> None:
    jobs = Jobs(story, "Backup", "Photo sync", interval_s=5 * MINUTE, grace_s=MINUTE)
    jobs.push("Backup")
    jobs.push("Photo sync")
    story.wait(4 * MINUTE + 50)
    story.happen("The controller restarts just when the jobs push.", CONTROLLER_STOP, seconds=20)
    story.wait(2 * MINUTE)
    story.tell("The jobs' machine loses its crontab.")
    story.wait(7 * MINUTE)
    story.tell("The owner restores the crontab. The backup fails.")
    jobs.push("Photo sync")
    jobs.push("Backup", 1, "repository is locked")
    story.wait(4 * MINUTE)
    story.tell("The backup succeeds.")
    jobs.push("Photo sync")
    jobs.push("Backup")
    story.wait(3 * MINUTE)
