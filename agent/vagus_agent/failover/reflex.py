"""Decides when the agent moves a peer's traffic on its own (a reflex), and when it returns to the assigned path.

The agent leaves a link if its own probes find the link down, the peer does not report it as up, and another path has
answered since the failure began. The reply on the other path shows that the path died and not the peer. The peer sees
the same and moves too. The agent does not move if the peer disagrees, or has just started and knows nothing yet.

The agent also leaves a link that answers but drops large packets or new connections. Only the sender can detect that,
so the peer is not consulted, and moves only if its own direction is affected too.

While a controller leads, the agent acts only if that controller has given permission in advance (a permit), and only to
move active traffic from a dead path to a proven one. Pairs without traffic lose nothing by waiting for the controller,
and moving them too would delay the others when a whole overlay fails.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Literal

from vagus_agent.links.link import LinkMonitor
from vagus_agent.links.pace import BUSY_S
from vagus_protocol.messages import LinkState
from vagus_protocol.usability import ALIVE, Usability

ReflexMode = Literal["orphaned", "always", "off"]


@dataclass(frozen=True, slots=True)
class ReflexMove:
    """A move that the agent makes on its own. A `path` of None returns the peer to its assigned path."""

    peer: str
    path: str | None
    reason: str


def decide(
    mode: ReflexMode,
    orphaned: bool,
    peer: str,
    links: Sequence[LinkMonitor],
    assigned: str,
    held: str | None,
    permitted: bool = False,
) -> ReflexMove | None:
    """Return the move that the agent should make on its own for `peer`, or None.

    `orphaned` means that no leading controller is reachable. `links` are the peer's links in order of preference.
    `assigned` is the path that the controller or the configuration gives the peer. `held` is the path to which the
    agent has already moved the peer on its own, if any. `permitted` is whether the controller allows the agent to leave
    a dead path without asking.
    """
    by_path = {link.path: link for link in links}
    current = by_path.get(held or assigned)
    if current is None or not current.usability.unusable:
        return None
    if held is not None and assigned in by_path and by_path[assigned].can_replace(current):
        return ReflexMove(peer, None, f"{describe_failure(current)} and {assigned} answers")
    if mode == "off":
        return None
    dead = current.usability is Usability.DEAD
    if dead and current.peer_state in (*ALIVE, LinkState.UNKNOWN):
        return None
    better = [link for link in links if link.can_replace(current) and (not dead or _answered_since(link, current))]
    best = max(better, key=lambda link: link.usability, default=None)
    if best is None:
        return None
    if mode == "always":
        authority = "reflex is set to always"
    elif orphaned:
        authority = "no controller is reachable"
    elif permitted and held is None and _is_urgent(current) and best.usability is Usability.PROVEN:
        authority = "the controller has permitted the move"
    else:
        return None
    return ReflexMove(peer, best.path, f"{describe_failure(current)}, {best.path} answers, and {authority}")


def _is_urgent(link: LinkMonitor) -> bool:
    """Return whether the link is certainly dead and carries traffic.

    This node must find the link down. In addition, either the peer reports it down too, or no probe was lost or delayed
    in the minute before the failure. It is not enough that the peer suspects the link, which happens often on a lossy
    one. Traffic seen by either end counts, since one end notices new traffic before the other.
    """
    certain = link.state is LinkState.DOWN and (link.peer_state is LinkState.DOWN or link.was_flawless)
    return certain and (link.in_use or link.peer_every_s <= BUSY_S)


def describe_failure(link: LinkMonitor) -> str:
    """Describe why the link is unusable, for use in events."""
    match link.usability:
        case Usability.BLACK_HOLE:
            return f"{link.path} drops large packets"
        case Usability.BLOCKED:
            return f"{link.path} blocks new connections to TCP port {link.blocked_ports[0]}"
    return f"{link.path} is down ({link.reason})"


def remaining_moves(
    accepted: Mapping[str, str], held: Mapping[str, str], links: Mapping[str, Sequence[LinkMonitor]]
) -> dict[str, str]:
    """Return the moves that the agent made on its own (`held`) and that stay in effect after new assignments.

    `accepted` maps peers to the paths that the controller has just assigned. An assignment replaces the agent's move,
    unless the assigned link is unusable and the agent's choice is better.
    """
    remaining = {}
    for peer, path in held.items():
        by_path = {link.path: link for link in links.get(peer, ())}
        assigned = accepted.get(peer)
        assigned_is_worse = assigned in by_path and path in by_path and by_path[path].can_replace(by_path[assigned])
        if assigned is None or assigned_is_worse:
            remaining[peer] = path
    return remaining


def _answered_since(link: LinkMonitor, dead: LinkMonitor) -> bool:
    """Return whether the peer was heard on `link` after it was last heard on `dead`, and so is still alive."""
    if link.last_reply is None or dead.last_reply is None:
        return link.last_reply is not None
    return link.last_reply > dead.last_reply or (link.on_time and link.heard_at > max(dead.last_reply, dead.heard_at))
