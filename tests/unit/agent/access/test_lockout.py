"""Tests which peers count as locked out. Each case is a series of what a connected tailscaled shows."""

from __future__ import annotations

from ipaddress import ip_address

import pytest
from msgspec.structs import replace

from access_samples import VPS, VPS_BACKUP, VPS_PEER
from vagus_agent.access.lockout import (
    EXPIRED,
    LIST_EMPTY,
    OBJECTION_S,
    STALE_S,
    UNLISTED,
    TailnetEvidence,
    judge,
    locked_out,
)
from vagus_agent.config import Peer, PeerTunnel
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
    "new login": ([BOTH, DELETED, shows(NEW_LOGIN, logins={"vps": "new"})], ""),
    "new login beside the expired one": ([DUE, EARLY, shows(*EARLY.devices, NEW_LOGIN, logins={"vps": "new"})], ""),
    "new login without a roster": (
        [BOTH, DELETED, shows(NEW_LOGIN, identities=[DeviceIdentity("new", "vps", (), (VPS_BACKUP[4],))])],
        "",
    ),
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


def test_peer_without_tailscale_is_not_locked_out():
    assert lockout_after([DELETED], Peer(name="nas", addresses=(ip_address("192.168.1.5"),))) == ""


def test_peer_whose_route_was_never_approved_is_not_locked_out():
    peer = Peer(name="pi2", addresses=(ip_address("10.118.0.5"),))
    assert lockout_after([shows(LAPTOP, NEW_LOGIN, logins={"pi2": "new"})], peer) == ""
    assert lockout_after([shows(LAPTOP, logins={"pi2": "new"})], peer) == UNLISTED
