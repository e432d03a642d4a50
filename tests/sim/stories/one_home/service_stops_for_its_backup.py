"""A service on the NAS stops for its backup every night. The owner follows the advice of the third night's message."""

from msgspec.structs import replace

from sim.stories.catalog import LAYOUTS
from sim.stories.long_story import LongStory
from sim.stories.services import NAS, Services
from sim.stories.story import DAY, HOUR, MINUTE
from vagus_controller.config import Window
from vagus_controller.core.engine import Engine

LAYOUT = LAYOUTS["one_home"]._replace(etcd=())
WINDOW = Window(at="* 03:00-03:45", reason="daily stop", scope="check", target="Cloud")


def add_window(engine: Engine) -> None:
    engine.reconfigure(replace(engine.config, failover=replace(engine.config.failover, windows=(WINDOW,))))


def play(story: LongStory) -> None:
    services = Services(story, "pi4", {"Cloud": f"http://{NAS}:8080"})

    def stop(text: str, seconds: float, then_s: float) -> None:
        story.tell(text)
        services.stopped.add("Cloud")
        story.wait(seconds)
        story.tell("Cloud starts again.")
        services.stopped.clear()
        story.wait(then_s - seconds)

    for then_s in (DAY, DAY, 5 * HOUR):
        stop("Cloud stops for its backup.", 20 * MINUTE, then_s)
    story.tell("The owner adds the maintenance window.")
    story.configure(add_window)
    story.wait(19 * HOUR)
    stop("Cloud stops for its backup.", 20 * MINUTE, DAY)
    stop("Cloud stops for its backup, which hangs.", 2 * HOUR, 9 * HOUR)
    stop("Cloud crashes.", HOUR, 2 * HOUR)
