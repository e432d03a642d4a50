"""Decides whether this node's tailscaled is stuck, as far as the node can tell. The controller also asks the peers."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final, Literal, NamedTuple

from vagus_agent.overlay.peer_list import Listing
from vagus_protocol.messages import LinkState

TailscaledSymptom = Literal["", "hung", "no-peers"]
# Seconds for which the LocalAPI must not answer. A busy machine can miss a single poll.
HUNG_AFTER_S: Final = 10.0


class PeerEvidence(NamedTuple):
    """`peer_state` is the peer's own view of its Tailscale link to this node, or None if no other path reaches it."""

    listing: Listing
    peer_state: LinkState | None


def find_symptom(
    hung_s: float, backend_state: str, peers: Collection[PeerEvidence], *, lists_devices: bool, has_listed_devices: bool
) -> TailscaledSymptom:
    """`hung_s` is how long the LocalAPI has hung. `lists_devices` says whether Tailscale lists any other device.

    Access rules hide two nodes from each other, and a peer that misses this node never reports their link as down. A
    peer that does report it as down therefore still lists this node, unless that peer has left the tailnet itself.
    """
    if hung_s >= HUNG_AFTER_S:
        return "hung"
    if backend_state != "Running" or not peers or any(peer.listing is not Listing.MISSING for peer in peers):
        return ""
    if all(peer.peer_state is None for peer in peers):
        # Without a working backup, no peer can be asked.
        return "no-peers" if has_listed_devices and not lists_devices else ""
    witnesses = sum(peer.peer_state is LinkState.DOWN for peer in peers)
    # While Tailscale lists other devices, a single witness has more likely been removed from the tailnet.
    return "no-peers" if witnesses >= (2 if lists_devices else 1) else ""
