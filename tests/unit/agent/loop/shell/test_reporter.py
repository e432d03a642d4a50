"""Tests the report interval on metered paths."""

from __future__ import annotations

import asyncio
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from unit.agent.failover.selection.selector_harness import AGENT_CONFIG
from vagus_agent.config import METERED_REPORT_FACTOR, BrokerConfig
from vagus_agent.failover.selection.selector import PathSelector
from vagus_agent.links.prober import Prober
from vagus_agent.loop.core.engine import AgentCore
from vagus_agent.loop.shell.reporter import Reporter, base_interval_s
from vagus_agent.uplink import backfill, report
from vagus_agent.uplink.client import Session
from vagus_lab.offline import messages as build

CONFIG = replace(AGENT_CONFIG, paths=tuple(replace(path, metered=path.name == "lte") for path in AGENT_CONFIG.paths))


@pytest.mark.parametrize(("path", "factor"), [(None, 1), ("", 1), ("backup", 1), ("lte", METERED_REPORT_FACTOR)])
def test_reports_slow_down_only_while_the_broker_is_reached_over_a_metered_path(
    path: str | None, factor: float
) -> None:
    session = None if path is None else Session(0, BrokerConfig(host="broker", path=path))
    assert base_interval_s(CONFIG, 2.0, session) == 2.0 * factor


@pytest.mark.parametrize(("path", "intervals"), [("lte", [10.0]), ("backup", [2.0]), (None, [])])
def test_report_uses_the_session_that_exists_after_the_metrics_are_read(monkeypatch, path, intervals):
    monkeypatch.setattr(report, "encode_report", lambda message: b"%f" % message.interval_s)
    monkeypatch.setattr(backfill, "chart_values", lambda _: {})
    agent, collectors, uplink = Mock(), Mock(etcd=Mock(probe=None, latest=lambda: None)), Mock()
    prober = Prober(CONFIG, bytes(32), 1, 0.0, 0.0)
    core = AgentCore(CONFIG, prober, PathSelector, key=b"", session="session", protected=set, origin=0.0, now=0.0)
    core.outbox = Mock()
    collectors.kubernetes.pop_update.return_value = agent.peers.membership.roster = None
    agent.settings.report_settings.interval_s = 2.0

    async def connect_while_collecting(now):
        if path is not None:
            core.controllers.on_session(Session(0, BrokerConfig(host="broker", path=path)))
        return build.system()

    collectors.system.collect = connect_while_collecting
    notifier = Mock(status=lambda _: asyncio.current_task().cancel())
    reporter = Reporter(agent, collectors, Mock(core=core, session=Mock(uplink=uplink)), [], notifier)
    with pytest.raises(asyncio.CancelledError):
        asyncio.run(reporter.run())
    assert [float(call.args[0]) for call in uplink.publish_report.call_args_list] == intervals
