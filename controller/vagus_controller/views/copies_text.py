"""Text that says whether packet copies protect a pair, and why not."""

from __future__ import annotations

from typing import Final

from vagus_controller.models.labels import node_label
from vagus_controller.models.views import CopyEnd
from vagus_protocol.messages import CopyState, CopySupport

MONITORED: Final = "vagus only monitors this pair, and copies none of its packets."
PROTECTED: Final = "Packet copies are on: if the path in use fails, packets also take another path."
RECOMMEND_MODE: Final = 'they work only with `failover.mode = "auto"`'
PAUSED: Final = "they need automatic failover, which is paused"
IN_WINDOW: Final = "a maintenance window is active"
NOT_ALLOWED: Final = "the leading controller has not allowed it"

_REASONS: Final[dict[str, str]] = {
    "stopped": "the agent on {node} is stopped",
    CopySupport.OFF: "copies.enabled or steering.enabled is false on {node}",
    CopySupport.UNAVAILABLE: "the kernel of {node} refused the rules{error}. Run `sudo vagus-agent doctor` there",
    CopyState.NO_STANDBY: "{node} has no other working path to {peer}",
    CopyState.METERED: "every other working path from {node} to {peer} is metered",
    CopyState.PEER_UNSUPPORTED: "{node} has not heard from {peer} that it accepts copies",
}
_UNKNOWN_REASONS: Final = {
    "silent": "{node} is not reporting",
    "unknown": "{node} reports no state that this controller knows",
}
# These states stop only the copies that the node itself sends.
_ONE_WAY: Final = (CopyState.NO_STANDBY, CopyState.METERED, CopyState.PEER_UNSUPPORTED)


def describe(end: CopyEnd, other: CopyEnd, error: str) -> str:
    """Explain why `end` does not copy its packets. `error` is the message from its kernel, or ""."""
    if end.state in _UNKNOWN_REASONS:
        reason = _UNKNOWN_REASONS[end.state].format(node=node_label(end.node))
        return f"The state of packet copies is unknown, because {reason}."
    reason = _REASONS[end.state].format(
        node=node_label(end.node), peer=node_label(other.node), error=f" ({error})" if error else ""
    )
    if end.state in _ONE_WAY and other.state == CopyState.READY:
        return f"Packet copies are on only for {node_label(other.node)}, because {reason}."
    return unprotected(reason)


def unprotected(reason: str) -> str:
    return f"Packet copies are off, because {reason}."


def opted_out(node: str) -> str:
    return f"{node_label(node)} has automatic = false"
