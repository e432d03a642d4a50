"""Finds the reasons why a backup would drop part of a pair's traffic that the primary path carries.

A pair with such a reason uses the backup only while it must. Agents and controllers apply the same rule.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import Final, NamedTuple

from vagus_protocol.messages import Access, AccessState, PodNetwork, Unprotected
from vagus_protocol.messages import UnprotectedCode as Code

# With these findings, the backup is known to drop traffic.
_CERTAIN: Final = frozenset(
    {
        Code.FORWARDING_BLOCKED,
        Code.BOUND_SERVICE,
        Code.BOUND_DNSMASQ,
        Code.TAILSCALE_SERVE,
        Code.TAILSCALE_SSH_ONLY,
        Code.PEER_REFUSED,
    }
)
# Requests to a router or an exit node stay on Tailscale, but the replies follow the route to the node that asked. If
# the router is the peer, the replies therefore take the backup, which does not admit their source address.
_THROUGH_A_ROUTER: Final = frozenset({Code.SUBNET_ROUTE, Code.EXIT_NODE})
# These findings do not depend on the pair's path, or concern only the moment of a move. An early return does not help.
_ON_ANY_PATH: Final = frozenset(
    {
        Code.MASQUERADED,
        Code.TRANSLATED,
        Code.TAILSCALE_SESSION,
        Code.NAMES_UNPROTECTED,
        Code.NAMES_ELSEWHERE,
        Code.TAILSCALE_DNS,
    }
)


class Drop(NamedTuple):
    """One reason why a path drops traffic. If it is not `certain`, vagus cannot tell whether any traffic is lost."""

    code: str
    certain: bool


class NodeFindings(NamedTuple):
    """What one node has found out about itself, as in its report."""

    unprotected: Sequence[Unprotected] = ()
    pods: Sequence[PodNetwork] = ()
    access: Access | None = None


def find_drops(node: NodeFindings, peer: str, path: str, obstacles: Collection[str] = ()) -> Iterator[Drop]:
    """Yield the node's reasons why the backup `path` drops some of its traffic with `peer`.

    `obstacles` are the codes of the obstacles that this link has, and the link over the primary path has not. Blocked
    ports and lost large packets need no entry here, because they make a link unusable (`usability.py`).
    """
    for finding in node.unprotected:
        if finding.code in _THROUGH_A_ROUTER:
            if finding.peer == peer:
                yield Drop(finding.code, certain=True)
        elif finding.code not in _ON_ANY_PATH and finding.peer in ("", peer) and finding.path in ("", path):
            yield Drop(finding.code, certain=finding.code in _CERTAIN)
    for network in node.pods:
        if "pods-not-routed" in network.risks:
            yield Drop("pods-not-routed", certain=True)
        if any(link.peer == peer and link.state in ("down", "no-route") for link in network.links):
            yield Drop("pods-down", certain=False)
    if (access := node.access) is not None and path not in access.unmanaged_paths:
        if access.state == AccessState.NO_RULES:
            yield Drop(AccessState.NO_RULES, certain=True)
        elif access.state == AccessState.ENFORCED and (
            access.unknown_rules or access.read_error or access.kernel_error
        ):
            yield Drop("access-rules-incomplete", certain=False)
    yield from (Drop(code, certain=False) for code in obstacles)
