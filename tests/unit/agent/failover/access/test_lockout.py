"""Tests which peers count as locked out. Each case is a series of what a connected tailscaled shows."""

from __future__ import annotations

from ipaddress import ip_address

import pytest
from msgspec.structs import replace

from support.access_samples import VPS, VPS_BACKUP, VPS_PEER
from vagus_agent.config import Peer, PeerTunnel
from vagus_agent.failover.access.lockout import (
    EXPIRED,
    LIST_EMPTY,
    OBJECTION_S,
    STALE_S,
    UNLISTED,
    TailnetEvidence,
    judge,
    locked_out,
)
from vagus_agent.overlay.devices import ListedDevice
from vagus_agent.overlay.policy import DeviceIdentity

NOW, DAY = 1_800_000_000.0, 86_400.0
PEER = replace(VPS_PEER, tunnels={"backup": PeerTunnel(key="A" * 43 + "=")})
LAPTOP = ListedDevice(id="laptop", name="laptop", addresses=("100.64.0.9",))
NEW_LOGIN = ListedDevice(id="new", name="vps", addresses=("100.64.0.7",))


def vps(expiry=None, *, expired=False):
    is_due = expiry is not None and expiry < NOW + 5
    addresses = tuple(VPS.values())
    return ListedDevice(id="old", name="vps", addresses=addresses, key_expiry=expiry, is_due=is_due, expired=expired)


def shows(*devices, **more):
    return TailnetEvidence(devices, **more)


BOTH, DELETED, LONG_EMPTY = shows(vps(), LAPTOP), shows(LAPTOP), shows(empty_s=STALE_S, undisputed_s=STALE_S)
DUE, EARLY = shows(vps(NOW + DAY)), shows(vps(NOW, expired=True))
ON_SCHEDULE = shows(vps(NOW + DAY, expired=True))
CONTRADICTED = shows(answers={"vps": True}, empty_s=STALE_S)
PROVEN, SUCCESSOR = shows(vps(), LAPTOP, reached={"vps": True}), replace(vps(), id="new")
AT_BACKUP = [DeviceIdentity("new", "vps", (), (VPS_BACKUP[4],))]
CASES = {
    "listed": ([BOTH], ""),
    "deleted": ([BOTH, DELETED], UNLISTED),
    "deleted before this node knew it": ([DELETED], UNLISTED),
    "deleted, whatever the peer says": ([BOTH, shows(LAPTOP, answers={"vps": True})], UNLISTED),
    "deleted, and tailscaled then forgets the rest": ([BOTH, DELETED, CONTRADICTED], UNLISTED),
    "let in again": ([BOTH, DELETED, BOTH], ""),
    "expired on its date": ([DUE, ON_SCHEDULE, ON_SCHEDULE], ""),
    "expired on its date, and then deleted": ([DUE, ON_SCHEDULE, DELETED], UNLISTED),
    "expired on a date that was set in advance": ([BOTH, DUE, ON_SCHEDULE], ""),
    "expired early": ([DUE, EARLY, EARLY], EXPIRED),
    "expired although it had no date": ([BOTH, EARLY], EXPIRED),
    "expired on an unknown date": ([ON_SCHEDULE], EXPIRED),
    "expired early, by a late clock": ([DUE, shows(vps(NOW + 2)), shows(vps(NOW + 2, expired=True))], EXPIRED),
    "expired early, and renewed": ([DUE, EARLY, DUE], ""),
    "new login": ([BOTH, DELETED, shows(NEW_LOGIN, logins={"vps": "new"}, identities=AT_BACKUP)], ""),
    "new login beside the expired one": ([DUE, EARLY, shows(*EARLY.devices, NEW_LOGIN, identities=AT_BACKUP)], ""),
    "new login with the same address": ([PROVEN, DELETED, shows(SUCCESSOR, reached={"vps": True})], ""),
    "new login beside a forgotten one, then deleted": (
        [
            PROVEN,
            shows(replace(vps(), addresses=()), SUCCESSOR, reached={"vps": True}),
            shows(replace(vps(), addresses=())),
        ],
        UNLISTED,
    ),
    "successor with its name and address": ([PROVEN, DELETED, shows(SUCCESSOR, logins={"vps": "old"})], UNLISTED),
    "successor, and it names no device": ([PROVEN, DELETED, shows(SUCCESSOR)], UNLISTED),
    "successor, whose device it names": ([PROVEN, DELETED, shows(SUCCESSOR, logins={"vps": "new"})], UNLISTED),
    "successor at another address, whose device it names": (
        [PROVEN, DELETED, shows(NEW_LOGIN, logins={"vps": "new"})],
        UNLISTED,
    ),
    "successor beside the expired device": ([DUE, EARLY, shows(*EARLY.devices, SUCCESSOR)], EXPIRED),
    "successor, while this node was off": ([PROVEN, shows(SUCCESSOR, logins={"vps": "new"})], UNLISTED),
    "successor, before this node knew either": ([shows(SUCCESSOR, logins={"vps": "old"})], UNLISTED),
    "successor runs vagus, but this node still has the old key": (
        [PROVEN, shows(SUCCESSOR, identities=AT_BACKUP, reached={"vps": False})],
        UNLISTED,
    ),
    "successor at another address runs vagus, but this node still has the old card": (
        [PROVEN, shows(NEW_LOGIN, logins={"vps": "old"}, identities=AT_BACKUP)],
        UNLISTED,
    ),
    "new login without a roster": ([BOTH, DELETED, shows(NEW_LOGIN, identities=AT_BACKUP)], ""),
    "another machine takes its name": ([BOTH, DELETED, shows(NEW_LOGIN)], UNLISTED),
    "claims to be the laptop": ([BOTH, shows(LAPTOP, logins={"vps": "laptop"})], UNLISTED),
    "route withdrawn": ([BOTH, shows(replace(vps(), addresses=("100.64.0.7",)), LAPTOP)], ""),
    "all devices forgotten": ([BOTH, LONG_EMPTY], ""),
    "all devices deleted": ([BOTH, shows(answers={"vps": False}, undisputed_s=OBJECTION_S)], LIST_EMPTY),
    "all forgotten, and one peer is offline": ([BOTH, shows(answers={"vps": False, "other": True})], ""),
    "two machines: the peer has not noticed yet": ([DUE, shows(answers={"vps": True}, empty_s=100)], LIST_EMPTY),
    "two machines: deleted and silent": ([DUE, LONG_EMPTY], LIST_EMPTY),
    "two machines: deleted": ([DUE, shows(answers={"vps": False}), shows()], LIST_EMPTY),
    "two machines: forgotten": ([DUE, shows(), CONTRADICTED, shows()], ""),
    "two machines: forgotten while the peer was off": ([DUE, LONG_EMPTY, CONTRADICTED], ""),
}


def lockout_after(series, peer=PEER):
    standings = {}
    for evidence in series:
        standings = judge([peer], standings, evidence)
    return locked_out([peer], standings).get(peer.name, "")


@pytest.mark.parametrize(("series", "expected"), CASES.values(), ids=CASES)
def test_lockout(series, expected):
    assert lockout_after(series) == expected


@pytest.mark.parametrize(("reached", "expected"), [({}, {"vps": UNLISTED}), ({"vps": False}, {})])
def test_new_wireguard_key_ends_a_lockout_only_with_an_answer_over_tailscale(reached, expected):
    replacement = replace(PEER, tunnels={"backup": PeerTunnel(key="B" * 43 + "=")})
    standings = judge([PEER], judge([PEER], {}, PROVEN), DELETED)
    standings = judge([replacement], standings, shows(SUCCESSOR, logins={"vps": "new"}, reached=reached))
    assert locked_out([replacement], standings) == expected


@pytest.mark.parametrize("before", [[PROVEN], [PROVEN, DELETED]], ids=["before the deletion", "after it"])
def test_peer_that_is_dropped_for_a_while_gets_no_clean_record(before):
    standings = {}
    for evidence in before:
        standings = judge([PEER], standings, evidence)
    standings = judge([PEER], judge([], standings, DELETED), shows(SUCCESSOR))
    assert locked_out([PEER], standings) == {"vps": UNLISTED}


def test_peer_without_tailscale_is_not_locked_out():
    assert lockout_after([DELETED], Peer(name="nas", addresses=(ip_address("192.168.1.5"),))) == ""


def test_peer_whose_route_was_never_approved_is_not_locked_out():
    peer = Peer(name="pi2", addresses=(ip_address("10.118.0.5"),))
    assert lockout_after([shows(LAPTOP, NEW_LOGIN, logins={"pi2": "new"})], peer) == ""
    assert lockout_after([shows(LAPTOP, logins={"pi2": "new"})], peer) == UNLISTED
