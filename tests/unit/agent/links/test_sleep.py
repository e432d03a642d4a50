"""Tests that vagus's other traffic lets a pair sleep. `tests/sim/test_sleep.py` covers the probes."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from unit.agent.links.network_harness import KEY, config
from vagus_agent.config import TailscaleConfig
from vagus_agent.links.link import UP
from vagus_agent.links.pods.proof import PingState
from vagus_agent.links.prober import Prober
from vagus_agent.links.table import LinkTable
from vagus_agent.overlay import watch
from vagus_agent.overlay.checks import TailscaleConnection
from vagus_protocol.messages import Relay, Tailscale, Transport

CONFIG = replace(config("a", ("b",)), tailscale=TailscaleConfig(interval_s=0.01))


@pytest.fixture
def table():
    """Return the links to b, which fell asleep and was then checked at the time 1000."""
    table = LinkTable(CONFIG, Prober(CONFIG, KEY, 1, 0.0, 0.0).links, dict)
    for link in table.all:
        link.state = UP
    overlay = table.all[0]
    overlay.sleep.fall_asleep(0.0)
    overlay.sleep.on_cold_probe(999.9)
    assert overlay.sleep.on_answer(999.9, 1000.0, is_slow=False)
    overlay.on_reply(0.1, 999.9, 1000.0, idle=True)
    return table


def test_pods_are_pinged_right_after_a_check_and_until_they_answer(table):
    ping = PingState(path="overlay", sent_at=400.0, replied_at=400.0)
    assert [ping.is_due("overlay", now, is_resting=table.is_resting("b", now)) for now in (1001, 1100)] == [True, False]
    ping.record_attempt("overlay", 1001.0, routed=True)
    assert ping.is_due("overlay", 1100.0, is_resting=table.is_resting("b", 1100.0))


def test_messages_between_agents_take_the_backup_while_the_pair_sleeps(table):
    assert table.message_path("b") == "backup"
    table.all[0].sleep.wake(1001.0)
    assert table.message_path("b") == "overlay"


def test_links_of_a_sleeping_pair_are_not_listed_as_awake(table):
    assert table.awake() == []
    table.all[0].sleep.wake(1001.0)
    assert table.awake() == table.all


def test_change_to_the_relay_is_polled_again_without_the_calm_pause(monkeypatch):
    polls, is_hurried = [Relay.DIRECT, Relay.DIRECT, Relay.DERP, Relay.DERP], []

    async def read(*_):
        if not polls:
            raise asyncio.CancelledError
        is_hurried.append(False)
        return Tailscale(backend_state="Starting"), {"b": TailscaleConnection(polls.pop(0))}, {}

    def ignore(*_):
        return ()

    monkeypatch.setattr(watch.TailscaleProbe, "read", read)
    callbacks = dict.fromkeys(("blocked", "on_devices", "on_listings", "warn", "on_change"), ignore)
    watcher = watch.TailscaleWatch(CONFIG, on_peers=lambda *_: asyncio.sleep(0), **callbacks)
    watcher.timer.hurry = lambda _: is_hurried.__setitem__(-1, True)
    with pytest.raises(asyncio.CancelledError):
        asyncio.run(watcher._poll_loop(CONFIG.tailscale, watch.periods.Period(0.01, 0.01)))
    assert is_hurried == [False, False, True, False]


def test_tailscales_status_counts_only_shortly_after_a_check(table, monkeypatch):
    direct = TailscaleConnection(Relay.DIRECT, Transport.DIRECT)
    derp = TailscaleConnection(Relay.DERP, Transport.RELAYED, "DERP fra")
    polls = [(1010, direct), (1100, TailscaleConnection(Relay.IDLE)), (1001, derp), (1044, derp), (1020, derp)]
    known, now = [], 0.0

    async def read(*_):
        nonlocal now
        if not polls:
            raise asyncio.CancelledError
        now, connection = polls.pop(0)
        return Tailscale(backend_state="Starting"), {"b": connection}, {}

    async def on_peers(*_):
        known.append(watcher.connections["b", "overlay"])

    def ignore(*_):
        return ()

    monkeypatch.setattr(watch.TailscaleProbe, "read", read)
    callbacks = dict.fromkeys(("blocked", "on_devices", "on_listings", "warn", "on_change"), ignore)
    watcher = watch.TailscaleWatch(CONFIG, on_peers=on_peers, sleeping=lambda: table.without_status(now), **callbacks)
    with pytest.raises(asyncio.CancelledError):
        asyncio.run(watcher._poll_loop(CONFIG.tailscale, watch.periods.Period(0.01, 0.01)))
    assert known == [direct, direct, direct, direct, derp]
