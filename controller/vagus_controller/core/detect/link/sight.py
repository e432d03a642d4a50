"""Decides whether a link's failing probes are evidence about the link, or only about a missing agent.

Probes need a running agent at both ends. Without one, only pings remain, and the peer's kernel answers them over its
own route. That route returns to the primary path whenever the primary path works, so unanswered pings are evidence
against that path alone. Any other link is *unseen*. It is neither down nor up, opens no incident, and ends none.

The links of a node that no peer reaches at all are down. The incidents blame them on the node.
"""

from __future__ import annotations

from typing import Final

from vagus_controller.core.detect.link.status import LinkStatus
from vagus_controller.core.detect.liveness.evidence import has_tried_pings
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.fleet.node import AgentGap, LinkSeen, NodeState
from vagus_controller.models.records import Severity

# An agent's goodbye may reach the controller this many seconds after its peers have begun to miss its replies.
_GOODBYE_LAG_S: Final = 2.0


def unseen_end(fleet: Fleet, link: LinkStatus) -> NodeState | None:
    """Return the node whose missing agent hides the state of a link that seems to fail, or None."""
    if link.severity not in (Severity.WARNING, Severity.CRITICAL):
        return None
    for name, other, seen in zip(link.pair, link.pair[::-1], link.ends[::-1], strict=True):
        node = fleet.nodes.get(name)
        if node is not None and node.agent_gap is not None and not (seen and _is_cut(fleet, other, node, seen)):
            return node
    return None


def _is_cut(fleet: Fleet, witness: str, node: NodeState, seen: LinkSeen) -> bool:
    """Return whether the witness' pings show that the link is down."""
    if node.agent_gap is AgentGap.STARTING or seen.link.pinged_s is not None:
        return False
    failed_at = seen.at - seen.link.since_s
    if node.agent_gap is AgentGap.RESTARTING and failed_at >= (node.presence_at or 0.0) - _GOODBYE_LAG_S:
        return False
    links = [each.link for each in fleet.nodes[witness].links_to(node.name)]
    return bool(links) and seen.link.path == links[0].path and has_tried_pings(fleet, witness, node.name, links)
