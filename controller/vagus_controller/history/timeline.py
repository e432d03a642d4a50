"""Reads one page of the timeline from the history."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final, NamedTuple, TypeVar

from vagus_controller.models.records import LedgerEntry
from vagus_controller.models.views import EventEntry, HistoryQuery, HistoryReader, TimelineEntry
from vagus_controller.views.timeline import GAP_S, MAX_EPISODE_S, build_timeline

_Row = TypeVar("_Row", EventEntry, LedgerEntry)

# The rows of one entry span at most this many seconds.
_MAX_ENTRY_S: Final = GAP_S + MAX_EPISODE_S
# The most rows that the store returns per query, and the most queries per table for one page. An occurrence with more
# rows than that is split into several entries.
_ROWS_PER_QUERY: Final = 1000
_MAX_QUERIES: Final = 3


class TimelinePage(NamedTuple):
    """Timeline entries, newest first. `has_more` is true if older entries may exist."""

    entries: list[TimelineEntry]
    has_more: bool


def read_timeline(history: HistoryReader, wanted: HistoryQuery, nodes: Collection[str]) -> TimelinePage:
    """Return the newest entries that begin before `wanted.until`. This function blocks while it reads the database."""
    # Read past `until`, because an entry that begins before that time may have later rows.
    page = _read_page(history, wanted, None if wanted.until is None else wanted.until + _MAX_ENTRY_S, nodes)
    if page.entries or not page.has_more:
        return page
    return _read_page(history, wanted, wanted.until, nodes)


def _read_page(
    history: HistoryReader, wanted: HistoryQuery, rows_until: float | None, nodes: Collection[str]
) -> TimelinePage:
    query = wanted._replace(limit=_ROWS_PER_QUERY, before=None, until=rows_until)
    events, ledger = _read_rows(history.events, query), _read_rows(history.ledger, query)
    entries = [
        entry for entry in build_timeline(events, ledger, nodes) if wanted.until is None or entry.at < wanted.until
    ]
    cut_at = [rows[-1].at for rows in (events, ledger) if len(rows) == _ROWS_PER_QUERY * _MAX_QUERIES]
    if cut_at:
        # Older rows were not read, so the oldest entries may be incomplete. Leave them for the next page if possible.
        complete = [entry for entry in entries if entry.at > max(cut_at) + _MAX_ENTRY_S]
        entries = complete or [entry for entry in entries if entry.at >= max(cut_at)]
    # The next page starts before the time of the last entry, so entries with the same time must stay together.
    shown = [entry for entry in entries if entry.at >= entries[min(wanted.limit, len(entries)) - 1].at]
    return TimelinePage(shown, bool(cut_at) or len(shown) < len(entries))


def _read_rows(read: Callable[[HistoryQuery], list[_Row]], query: HistoryQuery) -> list[_Row]:
    rows: list[_Row] = []
    for _ in range(_MAX_QUERIES):
        batch = read(query._replace(before=rows[-1].id if rows else None))
        rows += batch
        if len(batch) < query.limit:
            break
    return rows
