"""The doctor's findings about a broken tailscaled and its restarts. Does no I/O."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from vagus_agent.diagnostics.finding import FAULT, Finding
from vagus_agent.repair.request import RepairAnswer
from vagus_protocol import tailscale_gaps
from vagus_protocol.messages import RestartOutcome
from vagus_protocol.phrases import count

_SUBJECT: Final = "Tailscale repair"
_TURN_ON: Final = "`sudo vagus-agent setup --repair-tailscale`"


def describe_gaps(gaps: Collection[str]) -> Finding:
    text = f"{tailscale_gaps.describe(gaps)}, so {tailscale_gaps.IMPACT}"
    return Finding("note", FAULT, text, tailscale_gaps.remedy(gaps), "broken-tailscale")


def check_repair(answer: RepairAnswer | None) -> Finding:
    """`answer` is the root program's status, or None if the settings do not allow restarts."""
    if answer is None:
        text = f"vagus does not restart a stuck tailscaled. To allow that, run {_TURN_ON}"
        return Finding("ok", _SUBJECT, text)
    if answer.outcome is None:
        text = f"vagus may restart a stuck tailscaled ({count(answer.attempts_left, 'attempt')} left)"
        return Finding("ok", _SUBJECT, text)
    if answer.outcome is RestartOutcome.LIMIT_REACHED:
        text = "vagus has used both of its attempts in six hours, and does not restart tailscaled for now"
        remedy = "look for the cause with `sudo journalctl -u tailscaled`"
        return Finding("note", _SUBJECT, text, remedy, "repair-limit-reached")
    text = f"vagus cannot restart a stuck tailscaled: {answer.detail or 'the root unit sees no permission'}"
    remedy = f"run {_TURN_ON}. If the problem remains, see `sudo journalctl -t vagus-repair`"
    return Finding("problem", _SUBJECT, text, remedy, "repair-unavailable")
