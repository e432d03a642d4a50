"""Tests that the default size limit holds the whole history of the largest supported fleet."""

from __future__ import annotations

from vagus_controller.config import HistoryConfig
from vagus_controller.core.fleet.mesh import MAX_FAILOVER_NODES, MAX_MONITORED_NODES
from vagus_controller.views import size_faults

WITNESSES = 4


def test_largest_fleet_stays_below_the_share_at_which_the_page_mentions_the_limit() -> None:
    links = 2 * MAX_FAILOVER_NODES * (MAX_FAILOVER_NODES - 1) + 2 * MAX_MONITORED_NODES * WITNESSES
    needed_mb = (MAX_FAILOVER_NODES + MAX_MONITORED_NODES) * size_faults._NODE_MB + links * size_faults._LINK_MB
    assert needed_mb < size_faults._NOTICE_SHARE * HistoryConfig().max_mb
