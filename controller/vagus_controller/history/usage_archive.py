"""Stores what the nodes' workloads use, in the chart database. Only the writer thread of `archive.py` changes it.

A node's measurements wait in memory for ten minutes, because rewriting its rows every minute would wear an SD card.
After a crash of the controller, the agents send them again.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterator
from typing import Final

import msgspec
import sqlalchemy as sa
from sqlalchemy.engine import Connection
from sqlalchemy.exc import SQLAlchemyError

from vagus_controller.history import usage_rows
from vagus_controller.history.chart_tables import decompress, row_id
from vagus_controller.history.chart_tables import usage_rows as tables
from vagus_controller.history.database import Database
from vagus_controller.history.rollup import HOUR, MINUTE, Level
from vagus_controller.history.usage_rows import UsageChunk, UsageChunks
from vagus_controller.models.usage import NodeUsage, UsageHistory
from vagus_controller.views.usage import DAY_S, Stretch, stretch_of, usage_table
from vagus_protocol.messages import Usage
from vagus_protocol.schemas import prepared

# While the disk fails, at most this many measurements of a node wait.
_MAX_WAITING: Final = 90
_chunks = msgspec.msgpack.Decoder(prepared(UsageChunk))
_rates = msgspec.msgpack.Decoder(prepared(dict[str, tuple[float | None, ...]]))

# The start and the end of a measurement, and its compressed rates, which take a tenth of the memory.
_Waiting = tuple[float, float, bytes]


def encode(chunk: UsageChunk) -> bytes:
    return zlib.compress(msgspec.msgpack.encode(chunk))


def _rows_of(stretches: list[Stretch], level: Level) -> set[int]:
    """Return the start of each row that the `stretches` touch."""
    spans = (range(max(int(each.since), 0) // level.row_s, int(each.until) // level.row_s + 1) for each in stretches)
    return {row * level.row_s for span in spans for row in span}


class UsageArchive:
    def __init__(
        self, database: Database, number_of: Callable[[str], int | None], on_failure: Callable[[Exception], None]
    ) -> None:
        self._database, self._number_of, self._on_failure = database, number_of, on_failure
        # Each tuple is replaced as a whole, so that other threads can read it.
        self._waiting: dict[str, tuple[_Waiting, ...]] = {}

    # --- writing -----------------------------------------------------------------------------------------------------

    def add(self, node: str, stretch: Stretch) -> None:
        packed = stretch.since, stretch.until, zlib.compress(msgspec.msgpack.encode(stretch.rates), 1)
        self._waiting[node] = (*self._waiting.get(node, ())[1 - _MAX_WAITING :], packed)

    def due(self, wall: float) -> list[str]:
        """Return the nodes whose measurements should be written now."""
        waiting = self._waiting.items()
        return [node for node, own in waiting if any(abs(wall - until) >= MINUTE.row_s for _, until, _ in own)]

    def write(self, connection: Connection, node: str, number: int) -> None:
        self._add_stored(connection, number, UsageChunks(), list(self._unpacked(node)))

    def mark_written(self, node: str) -> None:
        del self._waiting[node]

    def shift_waiting(self, since: int, by_s: int) -> None:
        for node, own in self._waiting.items():
            self._waiting[node] = tuple(
                (a + by_s, b + by_s, data) if b >= since else (a, b, data) for a, b, data in own
            )

    def shift_stored(self, connection: Connection, number: int, since: int, until: int, by_s: int) -> None:
        chunks = UsageChunks(each for level in tables for each in self._read(connection, level, number, since, until))
        taken = list(chunks.take_out(since, until))
        moved = [each._replace(since=each.since + by_s, until=each.until + by_s) for each in taken]
        self._add_stored(connection, number, chunks, moved)

    def _add_stored(self, connection: Connection, number: int, chunks: UsageChunks, new: list[Stretch]) -> None:
        """Add to the `chunks` and to the other rows that are concerned, and store them all."""
        for level, own in chunks.rows.items():
            for start in _rows_of(new, level) - own.keys():
                own |= {chunk.start: chunk for chunk in self._read(connection, level, number, start, start + 1)}
        for stretch in new:
            chunks.add(stretch)
        for level, own in chunks.rows.items():
            for chunk in own.values():
                chunk.trim()
                data = encode(chunk)
                insert = self._database.insert(tables[level]).values(id=row_id(number, chunk.start), data=data)
                connection.execute(insert.on_conflict_do_update(index_elements=["id"], set_={"data": data}))

    # --- reading -----------------------------------------------------------------------------------------------------

    def table_now(self, node: str, usage: Usage | None, wall: float) -> NodeUsage:
        if usage is None:
            return NodeUsage(node=node, since=wall, until=wall)
        latest = stretch_of(usage, wall)
        day = self._mean(node, HOUR, int(wall) - DAY_S, int(wall))
        return usage_table(node, latest, day if day.rates else latest)

    def table_at(self, node: str, level: Level, start: int, end: int) -> NodeUsage:
        return usage_table(node, self._mean(node, level, start, end), self._mean(node, HOUR, end - DAY_S, end))

    def history(self, node: str, level: Level, start: int, end: int, step_s: int) -> UsageHistory:
        step_s = -(-step_s // level.record_s) * level.record_s
        start -= start % step_s
        return usage_rows.history(node, self._load(node, level, start, end), start, end, step_s)

    def _mean(self, node: str, level: Level, start: int, end: int) -> Stretch:
        return usage_rows.mean(self._load(node, level, start, end), start, end)

    def _load(self, node: str, level: Level, start: int, end: int) -> list[UsageChunk]:
        # Read memory first. A measurement that is written meanwhile is then found twice, and counts once.
        waiting, stored = list(self._unpacked(node)), []
        try:
            with self._database.reading() as connection:
                if connection is not None and (number := self._number_of(node)) is not None:
                    stored = list(self._read(connection, level, number, start, end))
                    # Only the minutes show which of the waiting seconds an hour has already.
                    for row in _rows_of(waiting, MINUTE) if level is HOUR else ():
                        stored += self._read(connection, MINUTE, number, row, row + 1)
        except SQLAlchemyError as error:
            self._on_failure(error)
        chunks = UsageChunks(stored)
        for stretch in waiting:
            if stretch.until > start - level.record_s and stretch.since < end + level.record_s:
                chunks.add(stretch)
        return list(chunks.rows[level].values())

    def _unpacked(self, node: str) -> Iterator[Stretch]:
        for since, until, data in self._waiting.get(node, ()):
            yield Stretch(since, until, until - since, _rates.decode(zlib.decompress(data)))

    def _read(self, connection: Connection, level: Level, number: int, start: int, end: int) -> Iterator[UsageChunk]:
        columns = tables[level].c
        period = columns.id >= row_id(number, start - start % level.row_s), columns.id < row_id(number, end)
        for data in connection.execute(sa.select(columns.data).where(*period)).scalars().all():
            try:
                yield _chunks.decode(decompress(data))
            except (zlib.error, msgspec.MsgspecError, ValueError, TypeError, RecursionError) as error:
                self._database.report_damage(str(error))
