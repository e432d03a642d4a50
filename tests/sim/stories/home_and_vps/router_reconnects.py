"""The home's router gets a new address, which takes twenty seconds."""

from sim.stories.network_story import NetworkStory


def play(story: NetworkStory) -> None:
    line = story.begin("The router reconnects.", "line-down", *story.layout.nodes_at("home"))
    story.wait(20)
    story.end("The line is back.", line)
