"""Tests the rate limiters for log messages."""

from __future__ import annotations

from vagus_runtime.rate_limit import LogRateLimiter


def test_a_log_line_repeats_once_a_minute_and_at_once_when_it_changes() -> None:
    limiter = LogRateLimiter()
    assert limiter.due(0.0, "broker", "refused")
    assert not limiter.due(59.0, "broker", "refused")
    assert limiter.due(59.5, "broker", "timed out")
    assert limiter.due(59.6, "other", "timed out")
    assert limiter.due(120.0, "broker", "timed out")
