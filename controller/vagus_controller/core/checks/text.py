"""Explains why a check has no result, or why it is down."""

from __future__ import annotations

from typing import Final

from vagus_controller.core.checks.status import CheckCause, CheckState, CheckStatus
from vagus_controller.models.labels import node_label

STANDBY: Final = "This controller is not leading the fleet, so it cannot try a check"
UNKNOWN_TRIAL: Final = "This trial has expired. Try the check again"

_STATES: Final = {
    CheckState.PENDING: "{node} has not run this check yet",
    CheckState.UNSEEN: "{node} is not reporting, so the state of its checks is unknown",
    CheckState.REFUSED: "{node} refuses checks. Choose another node, or set accept_checks = true in its agent.toml",
    CheckState.TOO_OLD: "The agent on {node} is too old for checks. Upgrade it to 0.9 or newer, or choose another node",
    CheckState.NO_NODE: "{node} is not in the fleet. Choose another node",
}


def describe_state(state: CheckState, node: str) -> str:
    """Return "" for a check that is up or down."""
    return _STATES.get(state, "").format(node=node_label(node))


def describe_cause(status: CheckStatus) -> str:
    """Return "" unless another failure explains the check's result."""
    causes = {
        None: "",
        CheckCause.HOST_DOWN: f"{node_label(status.host)} is not reporting",
        CheckCause.CUT_OFF: f"{node_label(status.node)} cannot reach {node_label(status.host)}",
        CheckCause.QUORUM_LOST: "etcd has no quorum",
    }
    return causes[status.cause]


def too_many_trials(node: str) -> str:
    return f"{node_label(node)} is busy trying other checks. Try again in a few seconds"


def unanswered(node: str) -> str:
    return f"{node_label(node)} sent no result. Try again, or choose another node"
