"""Explains why a check has no result, or why it is down."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from vagus_controller.core.checks.push_text import NO_PUSH
from vagus_controller.core.checks.status import CheckState, CheckStatus
from vagus_controller.models.labels import node_label
from vagus_protocol.phrases import join_names

STANDBY: Final = "This controller is not leading the fleet, so it cannot try a check"
UNKNOWN_TRIAL: Final = "This trial has expired. Try the check again"

_STATES: Final = {
    CheckState.PENDING: "{node} has not run this check yet",
    CheckState.UNSEEN: "{node} is not reporting, so the state of its checks is unknown",
    CheckState.REFUSED: "{node} refuses checks. Choose another node, or set accept_checks = true in its agent.toml",
    CheckState.TOO_OLD: "The agent on {node} is too old to run this check. Upgrade it, or choose another node",
    CheckState.NOT_ALLOWED: "{node} cannot run this check",
    CheckState.NO_NODE: "{node} is not in the fleet. Choose another node",
    CheckState.NO_LINE: "{node} may have no internet connection, so the state of this site is unknown",
    CheckState.NO_DNS: "DNS fails on {node}, so the state of this service is unknown",
    CheckState.OUT_OF_REACH: "{node} stands in for the usual node, but cannot reach this target",
    CheckState.NO_PUSH: NO_PUSH,
}


def describe_state(state: CheckState, node: str) -> str:
    """Return "" for a check that is up or down."""
    return _STATES.get(state, "").format(node=node_label(node))


def describe_failure(status: CheckStatus, *, is_host_silent: bool) -> str:
    clauses = (
        (status.result and status.result.reason) or "no answer",
        f"{node_label(status.host)} is not reporting" if is_host_silent else "",
        status.passes_from and f"it answers {node_label(status.passes_from)}",
    )
    return "; ".join(filter(None, clauses))


def are_down(names: Sequence[str]) -> str:
    return f"{join_names(names)} {'is' if len(names) == 1 else 'are'} down"


def too_many_trials(node: str) -> str:
    return f"{node_label(node)} is busy trying other checks. Try again in a few seconds"


def unanswered(node: str) -> str:
    return f"{node_label(node)} sent no result. Try again, or choose another node"
