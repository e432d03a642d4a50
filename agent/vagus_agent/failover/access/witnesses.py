"""Decides when other peers' lockouts count on a node whose own tailscaled cannot show a deletion.

A *witness* is a peer that has seen another peer's device vanish or expire early. Witnesses say so through the tunnel,
which proves who speaks, so the broker has no say. One witness may be lying, so it takes two, or the controller's node.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from msgspec.structs import replace

from vagus_agent.config import Peer
from vagus_agent.failover.access.lockout import EXPIRED, STALE_S, UNLISTED, Standing
from vagus_protocol.ports import MAX_LOCKOUTS
from vagus_protocol.probe import path_hash as short_hash

# For each peer that has spoken since the agent started: the hash of each name that it locks out, and since when.
Testimony = Mapping[str, Mapping[int, float]]


def seen_leaving(peers: Sequence[Peer], standings: Mapping[str, Standing]) -> tuple[int, ...]:
    """Return the lockouts to announce. Hearsay is never passed on, because it would turn one witness into two."""
    # A node that is not a peer here, for example because its address was refused, may still be one elsewhere.
    names = {peer.name for peer in peers if peer.tunnels} | {name for name, each in standings.items() if each.keys}
    left = (name for name, each in standings.items() if each.device and each.lockout in (EXPIRED, UNLISTED))
    return tuple(short_hash(name) for name in left if name in names)[-MAX_LOCKOUTS:]


def weigh(
    peers: Sequence[Peer],
    standings: Mapping[str, Standing],
    testimony: Testimony,
    controller: str,
    now: float,
    *,
    has_list: bool,
) -> Iterator[tuple[str, Standing]]:
    """Yield each standing that changes. `has_list` is True if `standings` come from a current list of devices."""
    names = {peer.name for peer in peers if peer.tunnels}
    for name in names:
        old, digest = standings.get(name, Standing()), short_hash(name)
        since = {witness: listed[digest] for witness, listed in testimony.items() if digest in listed}
        witnesses = (old.witnesses.difference(testimony).union(since) & names) - {name}
        is_listed = has_list and bool(old.keys) and not old.lockout
        # An access rule that hides two nodes from each other looks like a deletion to them, but not to this node.
        contradicted = (witness for witness in since if is_listed and now - since[witness] >= STALE_S)
        overruled = old.overruled.union(contradicted) & witnesses
        credible = witnesses - overruled
        is_reported = not is_listed and (len(credible) > 1 or controller.removesuffix("-controller") in credible)
        if (new := replace(old, witnesses=witnesses, overruled=overruled, is_reported=is_reported)) != old:
            yield name, new
