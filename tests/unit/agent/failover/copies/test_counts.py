"""Tests how the kernel's counters become the totals in a report."""

from __future__ import annotations

from vagus_agent.failover.copies.counts import CopyTotals, KernelCounts


def test_copy_whose_original_arrives_later_is_not_counted_as_rescued():
    totals = CopyTotals()
    for first in range(100, 1000, 100):
        totals.update(KernelCounts(first=first, late=first - 7))
    assert totals.rescued == 0


def test_copy_without_an_original_is_counted_at_the_next_update():
    totals = CopyTotals()
    totals.update(KernelCounts(first=30, late=10))
    totals.update(KernelCounts(first=30, late=12))
    assert totals.rescued == 18


def test_totals_continue_when_the_table_is_replaced():
    totals = CopyTotals()
    totals.update(KernelCounts(sent=5, sent_bytes=500, first=3))
    totals.restart()
    for _ in range(2):
        totals.update(KernelCounts(sent=2, sent_bytes=100, first=1))
    assert (totals.sent, totals.sent_bytes, totals.rescued) == (7, 600, 4)
