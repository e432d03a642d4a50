"""Tests when the lockouts of other peers count."""

from __future__ import annotations

import asyncio
from ipaddress import ip_address

import msgspec
import pytest
from msgspec.structs import replace

from support.access_samples import settings
from vagus_agent.config import Peer, PeerTunnel
from vagus_agent.failover.access.lockout import EXPIRED, LIST_EMPTY, REPORTED, STALE_S, UNLISTED, Standing, locked_out
from vagus_agent.failover.access.lockout_watch import LockoutWatch, PeerAccess
from vagus_agent.failover.access.witnesses import seen_leaving, weigh
from vagus_lab.polling import eventually
from vagus_protocol.ports import Lockouts
from vagus_protocol.probe import enclose, path_hash

PEERS = tuple(
    Peer(name=name, addresses=(ip_address(f"10.118.0.{number}"),), tunnels={"backup": PeerTunnel(key=name)})
    for number, name in enumerate(("vps", "stolen", "a", "b"), 1)
)
PROVEN = Standing(device="old", keys=("stolen",))
ACCUSES = {path_hash("stolen"): 0.0}
TWO = {"a": ACCUSES, "b": ACCUSES}
# Each step has the testimony, the time, and whether this node has a list of its own.
CASES = {
    "two witnesses": (PROVEN, [(TWO, 1, False)], True),
    "the controller's node": (PROVEN, [({"vps": ACCUSES}, 1, False)], True),
    "one witness": (PROVEN, [({"a": ACCUSES, "b": {}}, 1, False)], False),
    "one witness and a stranger": (PROVEN, [({"a": ACCUSES, "removed": ACCUSES}, 1, False)], False),
    "the accused denies it": (PROVEN, [(TWO | {"stolen": {}}, 1, False)], True),
    "a restart": (PROVEN, [(TWO, 1, False), ({}, 2, False)], True),
    "withdrawn": (PROVEN, [(TWO, 1, False), ({"a": {}}, 2, False)], False),
    "this node knows better": (PROVEN, [(TWO, 1, False), (TWO, 2, True)], False),
    "this node's list was stale": (PROVEN, [(TWO, STALE_S - 1, True), (TWO, STALE_S, False)], True),
    "hidden by access rules": (PROVEN, [(TWO, STALE_S, True), ({}, 999, False), (TWO, 1000, False)], False),
    "hidden, and then deleted": (PROVEN, [(TWO, STALE_S, True), ({"vps": ACCUSES}, 999, False)], True),
    "a new node sees only the successor": (Standing(device="new"), [(TWO, STALE_S, True)], True),
}


@pytest.mark.parametrize(("standing", "steps", "is_locked_out"), CASES.values(), ids=CASES)
def test_testimony(standing, steps, is_locked_out):
    standings = {"stolen": standing}
    for testimony, now, has_list in steps:
        standings |= dict(weigh(PEERS, standings, testimony, "vps-controller", now, has_list=has_list))
    assert locked_out(PEERS, standings) == ({"stolen": REPORTED} if is_locked_out else {})


@pytest.mark.parametrize(
    ("standing", "is_announced"),
    [
        (replace(PROVEN, lockout=UNLISTED), True),
        (replace(PROVEN, lockout=EXPIRED), True),
        (replace(PROVEN, lockout=LIST_EMPTY), False),
        (replace(PROVEN, is_reported=True), False),
        (Standing(lockout=UNLISTED), False),
    ],
)
@pytest.mark.parametrize("peers", [PEERS, ()], ids=["peer", "dropped"])
def test_node_announces_only_what_it_has_seen(standing, is_announced, peers):
    assert seen_leaving(peers, {"stolen": standing}) == (tuple(ACCUSES) if is_announced else ())


def test_longest_list_fits_into_the_smallest_tunnel():
    standings = {f"node-{number}": replace(PROVEN, lockout=UNLISTED) for number in range(500)}
    message = msgspec.json.encode(Lockouts(peers=seen_leaving((), standings), asks=False))
    assert len(enclose(1, 2, message, bytes(32))) <= 1280 - 48


def test_only_admitted_peers_are_heard_and_only_through_a_tunnel(tmp_path):
    config, sent = replace(settings(state_dir=str(tmp_path)), peers=PEERS), []

    async def main():
        agent = PeerAccess(controller=lambda: "vps-controller", send=lambda *message: sent.append(message[:2]))
        watch = LockoutWatch(config, agent)
        task = asyncio.create_task(watch.run(lambda: asyncio.sleep(0)))
        watch.on_message("vps", "backup", Lockouts(peers=tuple(ACCUSES)))
        await eventually(lambda: watch.peers)
        sent.clear()
        for peer, path in (("stolen", "backup"), ("vps", "overlay"), ("a", "backup")):
            watch.on_message(peer, path, Lockouts(peers=(path_hash("b"),), asks=True))
        assert sent == [("a", "backup")]
        watch.on_message("vps", "backup", Lockouts(peers=(path_hash("a"),)))
        await eventually(lambda: "a" in watch.peers)
        assert watch.peers == {"a": REPORTED}
        task.cancel()

    asyncio.run(main())
