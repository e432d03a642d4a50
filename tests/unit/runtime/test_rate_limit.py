"""Tests the rate limiters for log messages."""

from __future__ import annotations

from vagus_runtime.rate_limit import LogRateLimiter, RateLimiter


def test_same_log_line_is_held_back_for_a_minute_but_a_different_one_is_not() -> None:
    limiter = LogRateLimiter()
    assert limiter.due(0.0, "broker", "refused")
    assert not limiter.due(59.0, "broker", "refused")
    assert limiter.due(59.5, "broker", "timed out")
    assert limiter.due(59.6, "other", "timed out")
    assert limiter.due(120.0, "broker", "timed out")


def test_same_warning_about_the_same_subject_is_logged_once_a_minute() -> None:
    limiter = RateLimiter()
    assert [limiter.admit("a", "bad", now) for now in (0.0, 59.0, 60.0)] == ["", None, ""]
    assert limiter.admit("b", "bad", 60.0) == ""


def test_tenth_distinct_warning_announces_that_later_ones_are_suppressed() -> None:
    limiter = RateLimiter("notice")
    assert [limiter.admit("a", str(number), 0.0) for number in range(11)] == [*[""] * 9, "notice", None]
    assert limiter.admit("a", "10", 60.0) == ""


def test_subjects_without_recent_warnings_are_forgotten() -> None:
    limiter = RateLimiter()
    for minute in range(100):
        limiter.admit(str(minute), "bad", 60.0 * minute)
    assert list(limiter._logged) == ["99"]
