"""Decides when the agent moves a peer's traffic on its own, and when the traffic returns to the assigned path.

A move that the agent makes on its own is called a reflex. There are three reasons for a reflex.

The first reason is a dead link. The agent leaves the link if all of these conditions hold:

- The agent's own probes find that the link is down.
- The peer does not report the link as up. If the peer has just started and knows nothing yet, the agent waits.
- The peer has answered over another path since the failure began. This shows that the path died, not the peer.

The peer's agent sees the same failure and moves too.

The second reason is a link that answers probes, but drops large packets or new connections. Only the sender can detect
such a fault, so the agent ignores the peer's view. The peer moves only if its own direction is affected too.

The third reason is a peer whose agent is gone, so that no move can be agreed or verified. The agent then judges the
paths by ping, and returns to the primary path, which the two nodes would use without vagus. This needs no permit.

With the default setting `reflex = "orphaned"`, the agent needs a permit while a controller is leading. A permit is the
controller's advance permission to fail over. It only covers a move from a dead path to a proven path, and only for a
pair of nodes with active traffic. Idle pairs lose nothing by waiting for the controller. When a whole overlay fails,
moving the idle pairs too would delay the active pairs.

A controller can lead and yet fail to act, for example while a cloned node disturbs its reports. A pair must not stay on
a dead backup then, so the agent returns to a working primary path by itself after a short wait.

The agent also returns from a backup that drops part of the traffic (`vagus_protocol/drops.py`), as soon as the primary
path works. While a controller leads, the agent first gives it the same short wait.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final, Literal

from vagus_agent.links.link import LinkMonitor
from vagus_agent.links.pace import BUSY_S
from vagus_agent.overlay.peer_list import Listing
from vagus_protocol.messages import LinkState
from vagus_protocol.path_names import path_name
from vagus_protocol.usability import ALIVE, Usability

ReflexMode = Literal["orphaned", "always", "off"]

# If the peer's agent is gone and both paths answer pings, traffic returns to the primary path after this many seconds.
# An agent that is only restarting is back by then.
_RETURN_AFTER_S: Final = 60.0
# Seconds for which the agent leaves it to the controller to move a pair off a backup that loses traffic.
_OVERDUE_S: Final = 6.0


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
    *,
    drops: bool = False,
) -> ReflexMove | None:
    """Return the move that the agent should make on its own for `peer`, or None.

    - `orphaned` is True if no leading controller is reachable.
    - `links` are the peer's links, in order of preference.
    - `assigned` is the path that the controller or the configuration has chosen for the peer.
    - `held` is the path that the agent has already chosen on its own, or None.
    - `permitted` is True if the controller allows the agent to leave a dead path without asking.
    - `drops` is True if the backup drops part of the pair's traffic.
    """
    by_path = {link.path: link for link in links}
    current = by_path.get(held or assigned)
    if current is None:
        return None
    if mode != "off" and all(link.state in (LinkState.DOWN, LinkState.UNKNOWN) for link in links):
        return _without_peer_agent(peer, links[0], current, by_path.get(assigned, current), drops)
    if not current.usability.unusable:
        return None
    if held is not None and assigned in by_path and by_path[assigned].can_replace(current):
        return ReflexMove(peer, None, f"{describe_failure(current)} and {path_name(assigned)} answers")
    if mode == "off":
        return None
    dead = current.usability is Usability.DEAD
    # A peer reports "unknown" for as long as this node is missing from its Tailscale, so do not wait for that to end.
    undecided = current.peer_state is LinkState.UNKNOWN and current.listing is not Listing.SELF_OUTSIDE
    if dead and (undecided or current.peer_state in ALIVE):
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
    return ReflexMove(peer, best.path, f"{describe_failure(current)}, {path_name(best.path)} answers, and {authority}")


def overdue_return(peer: str, links: Sequence[LinkMonitor], path: str, now: float) -> ReflexMove | None:
    """Return a move from the dead `path` to the primary path, if the controller should long have made it."""
    primary, current = links[0], next((link for link in links[1:] if link.path == path), None)
    if current is None or current.state is not LinkState.DOWN or primary.usability is not Usability.PROVEN:
        return None
    if not _answered_since(primary, current) or now - max(primary.since, current.since) < _OVERDUE_S:
        return None
    reason = f"{describe_failure(current)}, {path_name(primary.path)} answers, and the controller has not acted"
    return ReflexMove(peer, primary.path, reason)


def early_return(peer: str, links: Sequence[LinkMonitor], path: str, orphaned: bool, now: float) -> ReflexMove | None:
    """Return a move to the primary path from `path`, which drops part of the traffic, if the primary path works."""
    primary = links[0]
    if path == primary.path or primary.usability is not Usability.PROVEN or primary.peer_state not in ALIVE:
        return None
    if not orphaned and (primary.state is not LinkState.UP or now - primary.since < _OVERDUE_S):
        return None
    authority = "no controller is reachable" if orphaned else "the controller has not acted"
    reason = f"{path_name(path)} may drop part of the traffic, {path_name(primary.path)} answers, and {authority}"
    return ReflexMove(peer, primary.path, reason)


def _without_peer_agent(
    peer: str, primary: LinkMonitor, current: LinkMonitor, assigned: LinkMonitor, drops: bool
) -> ReflexMove | None:
    """Return a move to the primary path if it answers pings, or back to the assigned path if only that one does."""
    wait_s = 0.0 if drops or current.wide.black_hole or current.blocked_ports else _RETURN_AFTER_S
    for link in (primary, assigned):
        if link is current or not (answered_s := link.pings.answered_s):
            continue
        reason = f"the agent of {peer} does not answer, and {path_name(link.path)} answers pings"
        if current.pings.has_failed:
            return ReflexMove(peer, link.path, f"{reason} while {path_name(current.path)} does not")
        if link is primary and answered_s >= wait_s and not (link.wide.black_hole or link.blocked_ports):
            return ReflexMove(peer, link.path, reason)
    if primary is not current and primary.pings.tunnel_answers and current.pings.has_failed:
        return ReflexMove(peer, primary.path, f"{peer} answers only Tailscale's own pings")
    return None


def _is_urgent(link: LinkMonitor) -> bool:
    """Return whether the link is certainly dead and carries traffic, so that a failover should not wait.

    The link is certainly dead if both ends find it down. A report of "suspect" from the peer is not enough, because
    lossy links are often suspect.

    It is enough that one of the two nodes sees traffic, because the other node may notice new traffic later.
    """
    certain = link.state is LinkState.DOWN and link.peer_state is LinkState.DOWN
    return certain and (link.in_use or link.schedule.peer_every_s <= BUSY_S)


def describe_failure(link: LinkMonitor) -> str:
    """Describe why the link is unusable, for use in events."""
    match link.usability:
        case Usability.BLACK_HOLE:
            return f"{path_name(link.path)} drops large packets"
        case Usability.BLOCKED:
            return f"{path_name(link.path)} blocks new connections to TCP port {link.blocked_ports[0]}"
    return f"{path_name(link.path)} is down"


def remaining_moves(
    accepted: Mapping[str, str], held: Mapping[str, str], links: Mapping[str, Sequence[LinkMonitor]]
) -> dict[str, str]:
    """Return the failovers that the agent made by itself and that stay in effect despite new assignments.

    `held` maps peers to the paths that the agent chose on its own. `accepted` maps peers to the paths that the
    controller has just assigned. An assignment normally replaces the agent's choice. The agent keeps its choice if the
    assigned link is unusable and the agent's path is better.
    """
    remaining = {}
    for peer, path in held.items():
        by_path = {link.path: link for link in links.get(peer, ())}
        assigned = accepted.get(peer)
        if assigned is None or (assigned in by_path and path in by_path and _stays(by_path[path], by_path[assigned])):
            remaining[peer] = path
    return remaining


def _stays(held: LinkMonitor, assigned: LinkMonitor) -> bool:
    # While the peer's agent is gone, only pings show which path works, and the controller's assignment ignores them.
    if held is not assigned and (held.pings.answered_s or held.pings.tunnel_answers):
        return True
    # A single late reply makes a link suspect. That is no reason to return to a link that is known to be down.
    return held.can_replace(assigned) or (held.state is LinkState.SUSPECT and assigned.state is LinkState.DOWN)


def _answered_since(link: LinkMonitor, dead: LinkMonitor) -> bool:
    """Return whether the peer has answered over `link` since its last answer over `dead`.

    If so, the peer is still alive, and only the path has failed.
    """
    if link.last_reply is None or dead.last_reply is None:
        return link.last_reply is not None
    return link.last_reply > dead.last_reply
