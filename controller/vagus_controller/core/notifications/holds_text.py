"""The reasons why a channel was not notified of an incident, in the words of the incident's page."""

from __future__ import annotations

from enum import Enum
from typing import Final

from vagus_protocol.durations import seconds

QUIET_HOURS: Final = "quiet hours"
NO_CHANNEL: Final = "No notification was sent, because there is no channel. Add one under Settings."


class HoldReason(Enum):
    FILTERED = "it takes other severities, kinds or sites"
    KNOWN_REPEAT = "its last notification still describes this fault"
    STOLEN_CPU = "brief CPU steal explains it"
    ROUTINE_SPIKE = "it was notified of a spike with the same cause before"
    QUIET_HOURS = "of its quiet hours"
    MAINTENANCE = "of a maintenance window"
    MUTE = "of a mute"
    CLEAN_REBOOT = "a clean reboot explains this"
    BLIP = "this did not outlast its wait of {wait}"


def not_notified(channel: str, reason: HoldReason, wait_s: float, *, ongoing: bool) -> str:
    if reason is HoldReason.BLIP and ongoing:
        return f'The channel "{channel}" is notified only of faults that outlast its wait of {seconds(wait_s)}.'
    return f'The channel "{channel}" was not notified, because {reason.value.format(wait=seconds(wait_s))}.'
