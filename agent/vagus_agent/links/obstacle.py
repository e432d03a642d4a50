"""Defines `Obstacle`, a problem with a path and its remedy. The host, port, pod and traffic checks report these."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

# The maximum length of the text that describes a link's problems in a report. The field holds 1024 characters, but the
# controller needs room to add its own words.
_MAX_TEXT_LENGTH: Final = 900


@dataclass(frozen=True, slots=True)
class Obstacle:
    """A problem that keeps a path from carrying traffic, and its remedy.

    `code` identifies the problem for programs, and keeps its meaning in all later releases.
    """

    code: str
    subject: str
    text: str
    remedy: str
    # If the problem is that traffic leaves through the wrong interface, this names the interface. See
    # `messages.Link.diverted_to`.
    diverted_to: str = ""

    def __str__(self) -> str:
        return f"{self.text}; {self.remedy}"


def enable_cluster_setting(setting: str) -> str:
    return f"set {setting} = true under [cluster] in agent.toml, and run `sudo systemctl reload vagus-agent`"


def add_capability(capability: str) -> str:
    return (
        f"run `sudo systemctl edit vagus-agent`, add the lines AmbientCapabilities={capability} and "
        f"CapabilityBoundingSet={capability} under [Service], and run `sudo systemctl restart vagus-agent`"
    )


def format_obstacles(obstacles: Sequence[Obstacle]) -> str:
    """Join the obstacles into one text for the report. Return "" if there are none."""
    text = ". Also: ".join(str(obstacle) for obstacle in obstacles)
    return text if len(text) <= _MAX_TEXT_LENGTH else text[: _MAX_TEXT_LENGTH - 1] + "…"
