"""When the agent moves a peer by itself, and when it lets go.

It acts on a link that is down by its own probes, that the peer does not call up, while another path answered after the
trouble began: the same peer, over the other network, so it is the path that died and not the peer. The peer, seeing the
same, moves too; one that disagrees, or knows nothing yet since it has just started, is left alone.

It also leaves a link that answers but drops its large packets or new connections. Only the sender can know that, so the
peer is not asked, and moves only if its own direction is affected too.

While a controller leads, it acts only with that controller's permit, and only to take traffic off a dead path onto a
proven one. Quiet pairs lose nothing by waiting, and when a whole overlay dies they would delay the others.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Literal

from vagus_agent.core.link import Link
from vagus_agent.core.pace import BUSY_S
from vagus_protocol.messages import LinkState
from vagus_protocol.usability import ALIVE, Usability

Mode = Literal["orphaned", "always", "off"]


@dataclass(frozen=True, slots=True)
class Step:
    """`path` None: let go, the assigned path carries the peer again."""

    peer: str
    path: str | None
    reason: str


def decide(
    mode: Mode,
    orphaned: bool,
    peer: str,
    links: Sequence[Link],
    assigned: str,
    held: str | None,
    permitted: bool = False,
) -> Step | None:
    """What to do alone about `peer`, or None.

    `links`: its links in rung order; `assigned`: the path that the controller (or the configuration) gives it;
    `held`: the path that an earlier reflex put it on; `permitted`: the controller's standing permit.
    """
    by_path = {link.path: link for link in links}
    current = by_path.get(held or assigned)
    if current is None or not current.usability.unusable:
        return None
    if held is not None and assigned in by_path and by_path[assigned].can_replace(current):
        return Step(peer, None, f"{failure(current)} and {assigned} answers")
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
        right = "reflex is set to always"
    elif orphaned:
        right = "no controller is reachable"
    elif permitted and held is None and _is_urgent(current) and best.usability is Usability.PROVEN:
        right = "the controller has permitted the move"
    else:
        return None
    return Step(peer, best.path, f"{failure(current)}, {best.path} answers, and {right}")


def _is_urgent(link: Link) -> bool:
    """Whether it is dead by both ends' word, and in use by either's: one sees traffic begin before the other. On a
    lossy link, the peer's suspicion is too common to count."""
    certain = link.state is LinkState.DOWN and (link.peer_state is LinkState.DOWN or link.was_flawless)
    return certain and (link.in_use or link.peer_every_s <= BUSY_S)


def failure(link: Link) -> str:
    """Why the link is unusable, for events."""
    match link.usability:
        case Usability.BLACK_HOLE:
            return f"{link.path} drops large packets"
        case Usability.BLOCKED:
            return f"{link.path} blocks new connections to TCP port {link.blocked_ports[0]}"
    return f"{link.path} is down ({link.reason})"


def heed(accepted: Mapping[str, str], held: Mapping[str, str], links: Mapping[str, Sequence[Link]]) -> dict[str, str]:
    """The overrides that remain ours once the controller has spoken: peer → path, as `accepted` and `held`.

    Its word ends a reflex, unless it would put traffic on an unusable link while the reflex's own is better.
    """
    remaining = {}
    for peer, path in held.items():
        by_path = {link.path: link for link in links.get(peer, ())}
        word = accepted.get(peer)
        doomed = word in by_path and path in by_path and by_path[path].can_replace(by_path[word])
        if word is None or doomed:
            remaining[peer] = path
    return remaining


def _answered_since(link: Link, dead: Link) -> bool:
    """Whether the peer was heard on `link` after it last was on `dead`: proof that it outlived that path."""
    if link.last_reply is None or dead.last_reply is None:
        return link.last_reply is not None
    return link.last_reply > dead.last_reply or (link.on_time and link.heard_at > max(dead.last_reply, dead.heard_at))
