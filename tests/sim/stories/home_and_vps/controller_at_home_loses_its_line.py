"""The controller is at home, and the home's line fails. The controller has no server with which to test its line."""

from sim.layouts import Layout
from sim.stories.network_story import NetworkStory
from sim.stories.story import MINUTE
from vagus_lab.soak.schedule import LINE_DOWN

_SITES = {"pi1": "home", "pi2": "home", "pi3": "home", "vps": "cloud"}
LAYOUT = Layout("home-vps", _SITES, is_named=True, etcd=("pi1", "pi2", "pi3"), host="pi1")


def play(story: NetworkStory) -> None:
    story.fleet.controller.checks_internet = False
    outage = story.begin("The line fails.", LINE_DOWN, *story.layout.nodes_at("home"))
    story.wait(6 * MINUTE)
    story.end("The line is back.", outage)
