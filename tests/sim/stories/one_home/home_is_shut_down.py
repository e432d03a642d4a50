"""The owner restarts the controller, reboots its Pi, and then shuts the home down for an electrician."""

from sim.stories.network_story import CONTROLLER_STOP, NetworkStory
from sim.stories.power import lose_line, switch_off
from sim.stories.story import HOUR, MINUTE


def play(story: NetworkStory) -> None:
    story.happen("The controller is upgraded.", CONTROLLER_STOP, seconds=10)
    story.wait(6 * MINUTE)
    reboot = switch_off(story, "The owner reboots pi1.", "pi1", kind="power-shutdown")
    story.wait(45)
    reboot.boot("pi1 has booted.")
    story.set_clock("")
    story.wait(6 * MINUTE)
    shutdown = switch_off(story, "The owner shuts all Pis down.", *story.layout.nodes, kind="power-shutdown")
    line = lose_line(story, *story.layout.nodes)
    story.wait(HOUR)
    shutdown.boot("The Pis have booted.")
    story.wait(80)
    story.end("The line is back.", *line)
    story.set_clock("NTP sets the clocks.")
    story.wait(6 * MINUTE)
