"""After an upgrade, Docker does not start on the controller's Pi."""

from msgspec.structs import replace

from sim.stories.long_story import LongStory
from sim.stories.story import HOUR, MINUTE
from sim.stories.symptoms import fields, showing
from vagus_protocol.messages import RuntimeProblem, Service, Units, Workload, Workloads

UP = Service(name="photos", ok=True, target="http://127.0.0.1:2283", latency_s=0.02)
DOWN = replace(UP, ok=False, failure="refused", reason="127.0.0.1:2283 refused the connection", latency_s=None)


def play(story: LongStory) -> None:
    running = Workloads(listed=(Workload(name="container:immich", runtime="docker", state="running"),))
    stopped = Workloads(listed=(), revision=1, problems=(RuntimeProblem(runtime="docker", cause="stopped"),))
    failed = fields(services=(DOWN,), workloads=stopped, units=Units(failed=("docker.service", "docker.socket")))
    with showing(story, "", fields(services=(UP,), workloads=running), "pi1"):
        story.wait(10 * MINUTE)
        with showing(story, "Docker fails on pi1.", failed, "pi1"):
            story.wait(HOUR)
        story.tell("The owner has repaired Docker.")
        story.wait(HOUR)
