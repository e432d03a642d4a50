"""Adds a push check to a story, with a job on a machine without an agent."""

from sim.stories.network_story import NetworkStory
from vagus_controller.core.checks.push_runs import Push
from vagus_controller.core.checks.status import CheckOptions
from vagus_controller.models.service_checks import PushSchedule


class Jobs:
    def __init__(self, story: NetworkStory, *names: str, interval_s: float, grace_s: float) -> None:
        self._story = story
        schedule = PushSchedule(interval_s=interval_s, grace_s=grace_s)
        options = {name: CheckOptions(name, push=schedule) for name in names}
        story.configure(lambda engine: engine.checks.set({}, options))
        story.tell(f"The owner adds push checks: {', '.join(names)}")

    def push(self, name: str, exit_status: int = 0, message: str = "") -> None:
        push = Push("failure" if exit_status else "success", message, exit_status)
        self._story.engine.checks.pushes.receive(name, push, "192.168.1.20", *self._story.clocks)
