"""A proxy's wildcard certificate, which six checks share, misses its renewal."""

from sim.stories.network_story import NetworkStory
from sim.stories.services import Services
from sim.stories.story import DAY, MINUTE

APPS = ("Photos", "Cloud", "Vault", "Music", "Notes", "Recipes")


def play(story: NetworkStory) -> None:
    services = Services(story, "pi4", {name: f"https://{name.lower()}.home.example" for name in APPS})
    services.certificate_ends_s = story.elapsed_s + 14 * DAY + MINUTE
    story.wait(MINUTE)
    story.tell("The certificate has 14 days left.")
    story.wait(4 * MINUTE)
    story.tell("The owner renews the certificate.")
    services.certificate_ends_s = story.elapsed_s + 90 * DAY
    story.wait(2 * MINUTE)
