"""Tests the report interval on metered paths."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from unit.agent.failover.selector_harness import AGENT_CONFIG
from vagus_agent.config import METERED_REPORT_FACTOR, BrokerConfig
from vagus_agent.uplink.client import Session
from vagus_agent.uplink.reporter import base_interval_s


@pytest.mark.parametrize(("path", "factor"), [(None, 1), ("", 1), ("backup", 1), ("lte", METERED_REPORT_FACTOR)])
def test_reports_slow_down_only_while_the_broker_is_reached_over_a_metered_path(
    path: str | None, factor: float
) -> None:
    paths = tuple(replace(offered, metered=offered.name == "lte") for offered in AGENT_CONFIG.paths)
    session = None if path is None else Session(0, BrokerConfig(host="broker", path=path))
    assert base_interval_s(replace(AGENT_CONFIG, paths=paths), 2.0, session) == 2.0 * factor
