"""The home loses power, and the controller with it. A VPS stays up."""

from sim.layouts import Layout
from sim.stories.network_story import NetworkStory
from sim.stories.power import lose_line, switch_off
from sim.stories.story import MINUTE

_HOME = ("pi1", "pi2", "pi3")
LAYOUT = Layout("home-vps", {"vps": "cloud"} | dict.fromkeys(_HOME, "home"), is_named=False, etcd=_HOME, host="pi1")


def play(story: NetworkStory) -> None:
    cut = switch_off(story, "The home loses power.", *_HOME)
    line = lose_line(story, *_HOME)
    story.wait(15 * MINUTE)
    cut.boot("The Pis have booted.")
    story.wait(4 * MINUTE)
    story.end("The line is back.", *line)
    story.wait(20)
    story.set_clock("NTP sets the clocks.")
    story.wait(4 * MINUTE)
