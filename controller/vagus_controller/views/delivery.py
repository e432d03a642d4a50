"""Shows failing notification channels and a failing heartbeat among the fleet's faults, and in its headline."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from vagus_controller.models.phrases import IN_TERMINAL, count
from vagus_controller.models.records import Severity
from vagus_controller.models.views import ChannelView, FaultView, HeartbeatView

_RETEST: Final = "Fix the cause, then test it under Settings."


def delivery_faults(
    channels: Iterable[ChannelView], heartbeat: HeartbeatView, *, has_lost_channels: bool = False
) -> tuple[FaultView, ...]:
    faults = []
    if has_lost_channels:
        reason = "they get no alerts, because settings.json or the files with their URLs cannot be used"
        advice = "Restore a backup, or fix the file that `sudo vagusctl events` names and add the channels again."
        faults.append(_fault("The controller has lost its notification channels", reason, advice))
    for channel in channels:
        if channel.failure:
            advice = f"{_RETEST} {IN_TERMINAL} `sudo vagusctl notify test {channel.name}`."
            if channel.waiting:
                advice += f" vagus keeps retrying {count(channel.waiting, 'undelivered notification')}."
            faults.append(_fault(f"Notification channel {channel.name} is failing", channel.failure, advice))
    if heartbeat.state == "fails":
        advice = f"{_RETEST} {IN_TERMINAL} `sudo vagusctl heartbeat test`."
        faults.append(_fault("The heartbeat is failing", heartbeat.failure, advice))
    return tuple(faults)


def _fault(title: str, reason: str, advice: str) -> FaultView:
    # "incident" is the kind without special handling.
    text = f"{title}: {reason.rstrip('.')}"
    return FaultView(kind="incident", severity=Severity.WARNING, title=title, text=text, advice=advice)


def with_delivery_faults(
    summary: str, severity: Severity, faults: Sequence[FaultView], failing: Sequence[FaultView]
) -> tuple[str, Severity, tuple[FaultView, ...]]:
    """Return the fleet's summary, severity and faults with `failing` added. The fleet's urgent faults stay first."""
    if not failing:
        return summary, severity, tuple(faults)
    text = ". ".join(fault.text for fault in failing)
    if severity in (Severity.WARNING, Severity.CRITICAL):
        # The page folds away all but the first few faults.
        position = max(1, sum(fault.severity is Severity.CRITICAL for fault in faults))
        return f"{summary}. {text}", severity, (*faults[:position], *failing, *faults[position:])
    return text if severity is Severity.OK else f"{text}. {summary}", Severity.WARNING, (*failing, *faults)
