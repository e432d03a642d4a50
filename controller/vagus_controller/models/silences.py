"""Whatever the owner has silenced, as the API lists it."""

from __future__ import annotations

from typing import Literal

from vagus_controller.models.records import View


class SilenceView(View, frozen=True, kw_only=True):
    """Something that holds back notifications now. `until` is the Unix time at which a mute ends.

    `detail` is a window's hours and reason, the ignored subject, the incident's title, or the quiet hours.
    """

    kind: Literal["mute", "window", "ignored", "acknowledged", "quiet"]
    scope: Literal["fleet", "site", "node", "check", "incident", "channel"]
    target: str
    # For a check, the `name` of its faults in incidents.
    subject: str = ""
    detail: str = ""
    who: str = ""
    until: float | None = None
    stops_failover: bool = False
