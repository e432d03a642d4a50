"""Tests how two agents tell access rules that hide them from each other apart from a node that left the tailnet."""

from __future__ import annotations

from ipaddress import ip_address

import pytest
from msgspec.structs import replace

from unit.agent.links.network_harness import config, healthy_network
from vagus_agent.config import Peer
from vagus_agent.failover.selection.reflex import decide
from vagus_agent.overlay.devices import ListedDevice
from vagus_agent.overlay.peer_list import Listing, PeerList
from vagus_agent.uplink.report import describe_link
from vagus_protocol.messages import Tailscale

LISTED, JUST_MISSING, MISSING, SELF_OUTSIDE = Listing
CONFIG = replace(
    config("a", ()),
    addresses=(ip_address("10.118.0.1"),),
    peers=(Peer(name="b", addresses=(ip_address("10.118.0.2"),)),),
)
SELF = ListedDevice(id="a", addresses=("100.64.0.1",), own_routes=("10.118.0.1/32",), is_self=True)
PEER = ListedDevice(id="b", addresses=("100.64.0.2",), routes=("10.118.0.2/32",))
RUNNING = Tailscale(backend_state="Running")
OFFLINE = Tailscale(backend_state="Running", offline=True)


def poll(peers: PeerList, now: float, *devices: ListedDevice, status: Tailscale = RUNNING) -> Listing:
    if devices:
        peers.set_devices(devices)
    return peers.update(CONFIG, status, ["b"] * (PEER in devices), now)["b"]


def test_peer_is_missing_until_tailscale_lists_it_again() -> None:
    peers = PeerList()
    assert poll(peers, 0, SELF, PEER) is LISTED
    assert [poll(peers, now, SELF) for now in (5, 10, 15)] == [JUST_MISSING, JUST_MISSING, MISSING]
    assert poll(peers, 20, status=Tailscale(backend_state="", error="connection refused")) is MISSING
    assert poll(peers, 25, SELF, PEER) is LISTED


def test_node_without_tailscaled_knows_that_its_peers_may_have_dropped_it() -> None:
    assert poll(PeerList(), 0, status=Tailscale(backend_state="", error="connection refused")) is SELF_OUTSIDE


def test_peer_whose_route_was_withdrawn_is_still_listed() -> None:
    peers = PeerList()
    poll(peers, 0, SELF, PEER)
    assert poll(peers, 5, SELF, replace(PEER, routes=())) is LISTED


@pytest.mark.parametrize(
    ("devices", "status"),
    [
        ((), Tailscale(backend_state="NeedsLogin")),
        ((SELF, PEER), OFFLINE),
        ((SELF,), OFFLINE),
        ((replace(SELF, own_routes=("0.0.0.0/0", "nonsense")),), RUNNING),
    ],
    ids=["logged out", "deleted, with its old list", "deleted, with an empty list", "own route not approved"],
)
def test_node_outside_the_tailnet_does_not_blame_the_rules(
    devices: tuple[ListedDevice, ...], status: Tailscale
) -> None:
    peers = PeerList()
    poll(peers, 0, SELF)
    assert poll(peers, 5, *devices, status=status) is SELF_OUTSIDE


@pytest.mark.parametrize(
    ("a", "b", "hidden", "moves"),
    [
        (MISSING, MISSING, [True, True], [False, False]),
        (JUST_MISSING, LISTED, [True, False], [False, False]),
        (MISSING, SELF_OUTSIDE, [False, False], [True, True]),
        (LISTED, LISTED, [False, False], [True, True]),
    ],
    ids=["no rule", "b has not got the rules yet", "b was deleted", "outage"],
)
@pytest.mark.parametrize("after_outage", [False, True])
def test_agents_without_a_controller_agree_on_whether_to_move(
    a: Listing, b: Listing, hidden: list[bool], moves: list[bool], after_outage: bool
) -> None:
    network = healthy_network()
    network.lost = lambda sender, to, path: path == "overlay"
    network.run(10 * after_outage)
    for node, peer, listing in (("a", "b", a), ("b", "a", b)):
        network.probers[node].set_listings("overlay", {peer: listing}, network.now)
    network.run(10)
    links = [prober.links for prober in network.probers.values()]
    assert [describe_link(overlay, network.now, "overlay", {}).hidden for overlay, _ in links] == hidden
    assert [decide("orphaned", True, "peer", each, "overlay", None) is not None for each in links] == moves
