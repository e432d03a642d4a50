"""Tests that the agent postpones diagnosing its links while it is still adding peers to WireGuard."""

from __future__ import annotations

from time import monotonic
from types import SimpleNamespace

import pytest

from support.access_samples import settings
from vagus_agent.diagnostics.obstacle_watch import ObstacleWatch
from vagus_protocol.messages import LinkState


@pytest.mark.parametrize(("is_applying", "after_s", "is_due"), [(False, 5, True), (True, 5, False), (True, 40, True)])
def test_check_waits_a_limited_time_for_new_wireguard_peers(is_applying, after_s, is_due):
    config, now = settings(), monotonic()
    link = SimpleNamespace(peer=config.peers[0].name, path="backup", state=LinkState.UNKNOWN, since=now)
    watch = ObstacleWatch(config, [link], None, dict, lambda: is_applying, None, None)
    assert bool(watch._due_links(now + after_s)) == is_due
