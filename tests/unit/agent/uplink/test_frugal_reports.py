"""Tests when a frugal node reports, and pings its broker."""

from __future__ import annotations

import pytest

from vagus_agent.uplink.batching import FrugalBatcher
from vagus_protocol.brokers import FRUGAL_KEEPALIVE_S, BrokerWatchdog
from vagus_protocol.messages import System

BUSY = System(cores=4, load1=30, load5=30, load15=30, uptime_s=1000, active_mean=30)


@pytest.mark.parametrize(
    ("base_s", "state", "expected"),
    [
        (2, lambda _: "calm", [0, 30, 60]),
        (2, lambda now: now >= 14, [0, 14, 44]),
        (2, lambda now: now, [0, 10, 20, 30, 40, 50, 60]),
        (60, lambda _: "calm", [0, 60]),
    ],
)
def test_only_a_change_brings_a_report_forward(base_s, state, expected):
    batcher, sent = FrugalBatcher(), {}
    for now in range(0, 61, base_s):
        batcher.observe(1.0, (), None, state(now), now)
        if not (batcher.is_holding(now) and batcher.hold(BUSY, now)):
            sent[now] = batcher.plan(base_s, BUSY, None, now)
    assert list(sent) == expected
    assert sum(len(timing.samples) + 1 for timing in sent.values()) == expected[-1] // base_s + 1
    batcher.end_hold()
    assert not batcher.is_holding(61)


def test_an_event_does_not_start_frequent_pings():
    watchdog = BrokerWatchdog(0, frugal=True)
    watchdog.on_published(0, calm=False)
    assert [watchdog.check(now) for now in (30, FRUGAL_KEEPALIVE_S - 1, 50, 60)] == [None, "ping", None, "silent"]
