"""The controller is at home. The VPS dies, and with it the owner's ntfy server."""

from sim.layouts import Layout
from sim.stories.network_story import CHANNEL_DOWN, NetworkStory
from sim.stories.story import MINUTE

_SITES = {"pi1": "home", "pi2": "home", "pi3": "home", "vps": "cloud"}
LAYOUT = Layout("home-vps", _SITES, is_named=True, etcd=("pi1", "pi2", "pi3"), host="pi1")


def play(story: NetworkStory) -> None:
    faults = story.begin("The VPS dies.", "uplink-down", "vps"), story.begin("", CHANNEL_DOWN)
    story.wait(5 * MINUTE)
    story.end("The VPS is back.", *faults)
