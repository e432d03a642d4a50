"""A backup job loads one node at the same time every night."""

from sim.stories.long_story import LongStory
from sim.stories.story import DAY, MINUTE


def play(story: LongStory) -> None:
    for _ in range(3):
        story.happen("restic runs on pi2 for ten minutes.", "backup-job", "pi2", seconds=10 * MINUTE)
        story.wait(DAY - 10 * MINUTE)
