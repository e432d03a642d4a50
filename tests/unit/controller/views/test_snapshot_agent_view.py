"""Tests the controller's view of an agent's settings, and of how the agent applied its path assignments."""

from __future__ import annotations

import pytest

from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.views.snapshot import agent_view
from vagus_lab.offline.messages import config
from vagus_protocol.messages import Observed, ObservedState, PathOffer, PeerOffer, Presence, Verification

PRESENCE = Presence(
    v=1,
    node="a",
    session="s",
    online=True,
    boot_id="boot-1",
    version="0.4.0",
    paths=(PathOffer(name="overlay"), PathOffer(name="lte", metered=True, idle_interval_s=5.0)),
    peers=(PeerOffer(name="b", addresses=("10.70.0.2",), paths=("overlay", "lte"), prefixes=("192.168.4.0/24",)),),
    reflex="always",
    automatic=False,
    etcd_member=True,
    model="Raspberry Pi 5",
    os="Debian 13",
    kernel="6.12.25",
)


def fleet_with(*messages: Presence | Observed) -> Fleet:
    fleet = Fleet(config())
    for message in messages:
        if isinstance(message, Presence):
            fleet.on_presence(message, 1.0)
        else:
            fleet.on_observed(message, 2.0)
    return fleet


def test_agent_view_shows_the_settings_that_the_agent_announced() -> None:
    view = agent_view(fleet_with(PRESENCE), "a")
    assert (view.boot_id, view.version, view.reflex) == ("boot-1", "0.4.0", "always")
    assert (view.model, view.os, view.kernel) == ("Raspberry Pi 5", "Debian 13", "6.12.25")
    assert not view.automatic
    assert view.etcd_member
    assert [(path.name, path.metered, path.idle_interval_s) for path in view.paths] == [
        ("overlay", False, 0.2),
        ("lte", True, 5.0),
    ]
    (peer,) = view.peers
    assert (peer.name, peer.addresses, peer.prefixes, peer.paths) == (
        "b",
        ("10.70.0.2",),
        ("192.168.4.0/24",),
        ("overlay", "lte"),
    )
    assert view.steering is None


def test_agent_view_shows_whether_the_agent_applied_its_assigned_paths() -> None:
    trial = Verification(path="lte", epoch=2, generation=5, state="failed", reason="no packet came back")
    observed = Observed(
        v=1,
        node="a",
        session="s",
        epoch=2,
        generation=4,
        state=ObservedState.REFUSED,
        reason="an older generation",
        reflex={"b": "lte"},
        verifications={"b": trial},
    )
    steering = agent_view(fleet_with(PRESENCE, observed), "a").steering
    assert steering is not None
    assert (steering.state, steering.reason, steering.reflex, steering.trials) == (
        "refused",
        "an older generation",
        {"b": "lte"},
        {"b": trial},
    )


def test_agent_view_is_empty_for_a_node_that_never_reported() -> None:
    fleet = Fleet(config(nodes=("a",)))
    view = agent_view(fleet, "a")
    assert (view.version, view.reflex, view.paths, view.peers, view.steering) == ("", "", (), (), None)
    with pytest.raises(KeyError):
        agent_view(fleet, "b")
