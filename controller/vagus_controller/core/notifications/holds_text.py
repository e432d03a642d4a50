"""Text that says why a channel was not notified of an incident."""

from __future__ import annotations

from typing import Final

from vagus_controller.core.notifications.suppression import Suppression
from vagus_protocol.durations import seconds

QUIET_HOURS: Final = "quiet hours"
NO_CHANNEL: Final = "No notification was sent, because there is no channel. Add one under Settings."
_SUPPRESSED: Final = {
    Suppression.QUIET_HOURS: "of its quiet hours",
    Suppression.MAINTENANCE: "of a maintenance window",
    Suppression.MUTE: "of a mute",
}


def filtered(channel: str) -> str:
    return f'The channel "{channel}" was not notified, because it takes other severities, kinds or sites.'


def known_repeat(channel: str) -> str:
    return f'The channel "{channel}" was not notified, because its last notification still describes this fault.'


def clean_reboot(channel: str) -> str:
    return f'The channel "{channel}" was not notified, because a clean reboot explains this.'


def routine_spike(channel: str, *, is_stolen: bool) -> str:
    because = "brief CPU steal explains it" if is_stolen else "it was notified of a spike with the same cause before"
    return f'The channel "{channel}" was not notified, because {because}.'


def suppressed(channel: str, reason: Suppression, wait_s: float, *, ongoing: bool) -> str:
    """Say why a channel has had no notification of an incident."""
    if reason is Suppression.BLIP and ongoing:
        return f'The channel "{channel}" will be notified if this outlasts its wait of {seconds(wait_s)}.'
    because = _SUPPRESSED.get(reason, f"this did not outlast its wait of {seconds(wait_s)}")
    return f'The channel "{channel}" was not notified, because {because}.'
