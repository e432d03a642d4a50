"""Tests how the uptime of checks is added up."""

from __future__ import annotations

from vagus_controller.history.check_uptime import DAY_S, HALF_HOUR_S, CheckUptime, uptime_share

MIDNIGHT = 21_000 * DAY_S


def test_unseen_time_is_neither_up_nor_down() -> None:
    uptime = CheckUptime()
    samples = {0: {}, 30: {"nas": True}, 60: {"nas": True}, 80: {"nas": False}, 100: {}, 1000: {"nas": False}}
    for now, passing in samples.items():
        uptime.add(passing, now, MIDNIGHT + now)
    slots = uptime.slots("nas", HALF_HOUR_S, 2, MIDNIGHT + 1000)
    assert [(slot.up_s, slot.down_s, slot.severity) for slot in slots] == [(0, 0, "unknown"), (60, 20, "warning")]
    assert uptime_share(slots) == 0.75
    assert uptime_share(slots[:1]) is None


def test_history_is_bounded_and_survives_a_restart_and_a_new_name() -> None:
    uptime, restored = CheckUptime(), CheckUptime()
    for day in range(200):
        uptime.add({"nas": True} | ({} if day > 5 else {"old": True}), day * 10, MIDNIGHT + day * DAY_S)
    uptime.rename("nas", "NAS")
    saved = uptime.dump()
    assert len(saved) < 4000
    assert b"old" not in saved
    assert restored.restore(saved) == ""
    assert [slot.up_s for slot in restored.slots("NAS", DAY_S, 90, MIDNIGHT + 199 * DAY_S)] == [10] * 90
    assert restored.restore(b"[")
