"""Finds and plays the stories. A story's name is its folder and its file, such as `one_home/power_cut`."""

from __future__ import annotations

import math
from importlib import import_module
from pathlib import Path
from typing import Final, NamedTuple, get_type_hints
from unittest.mock import patch

from sim.layouts import Layout
from sim.stories.long_story import LongStory
from sim.stories.network_story import NetworkStory
from sim.stories.story import Moment
from vagus_controller.core.notifications.notification import Notification
from vagus_controller.models.records import IncidentView
from vagus_protocol import path_names

_ROOT: Final = Path(__file__).parent
_HOME: Final = ("pi1", "pi2", "pi3", "pi4")
# The fleet of each folder. A script can replace it with a `LAYOUT` of its own.
LAYOUTS: Final = {
    "one_home": Layout("home", dict.fromkeys(_HOME, "home"), is_named=False, etcd=_HOME[:3], host="pi1"),
    "home_and_vps": Layout(
        "home-vps", {"vps": "cloud"} | dict.fromkeys(_HOME[:3], "home"), is_named=True, etcd=_HOME[:3], host="vps"
    ),
    # The smallest part of the reference fleet that has every kind of pair.
    "reference": Layout(
        "reference",
        {"vps": "cloud", "pi1": "tokyo", "pi2": "tokyo", "pi3": "austin", "pi4": "berlin"},
        is_named=True,
        etcd=("pi1", "pi3", "pi4"),
        host="vps",
    ),
}


class Outcome(NamedTuple):
    """A played story. Each message comes with the story's time of its delivery."""

    transcript: str
    incidents: list[IncidentView]
    messages: list[tuple[float, Notification]]
    moments: list[Moment]
    waits: list[tuple[float, float]]


# The seconds for which the controller is off in a restart.
RESTART_S: Final = 3


def names() -> list[str]:
    return [f"{folder}/{file.stem}" for folder in LAYOUTS for file in sorted((_ROOT / folder).glob("*.py"))]


def transcript_file(name: str) -> Path:
    return _ROOT / f"{name}.txt"


def stray_transcripts() -> list[Path]:
    return sorted(set(_ROOT.glob("*/*.txt")) - set(map(transcript_file, names())))


def play(name: str, restart_at_s: float | None = None, until_s: float = math.inf) -> Outcome:
    """Play a story. The annotation of the script's `play(story)` chooses the simulation."""
    folder, stem = name.split("/")
    script = import_module(f"sim.stories.{folder}.{stem}")
    kind: type[NetworkStory | LongStory] = get_type_hints(script.play)["story"]
    with (
        patch.object(path_names, "_overlay_is_tailscale", new=True),
        kind.started(getattr(script, "LAYOUT", LAYOUTS[folder])) as story,
    ):
        if restart_at_s is not None:
            story.plan_restart(restart_at_s, RESTART_S)
        script.play(story)
        transcript = story.finish(script.__doc__ or "", until_s)
        return Outcome(transcript, story.final_incidents(), story.messages, story.moments, story.waits)
