"""Tests that no stop of the agent is lost while vagus-fallback exits."""

from __future__ import annotations

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from vagus_agent.base.kernel.routes import SteeringError
from vagus_agent.diagnostics import fallback_command


@pytest.mark.parametrize("agent_stops", [False, True])
def test_unit_looks_for_the_agent_again_after_it_has_told_systemd_that_it_is_stopping(monkeypatch, agent_stops):
    notifier = Mock()
    monkeypatch.setattr(fallback_command, "INTERVAL_S", 0.0)
    monkeypatch.setattr(fallback_command, "Notifier", lambda _: notifier)
    monkeypatch.setattr(fallback_command.status, "is_served", lambda: not (agent_stops and notifier.stopping.called))
    unit = fallback_command._fall_back(AsyncMock(), AsyncMock(), print)
    if agent_stops:
        with pytest.raises(SteeringError, match="has just stopped"):
            asyncio.run(unit)
    else:
        asyncio.run(unit)
    notifier.stopping.assert_called_once()
