"""The tables of the chart database, and the IDs of their rows."""

from __future__ import annotations

import zlib
from typing import Final

import sqlalchemy as sa

from vagus_controller.history.rollup import HOUR, LEVELS, MINUTE

# A row's ID has three parts: the node's number, the row's start time in seconds, and a counter of `_PASS_BITS` bits.
# The first two parts keep a node's rows together and in time order. The counter increases whenever the clock is set
# back, so rows for a repeated time get new IDs.
_PASS_BITS: Final = 3
_NODE_BITS: Final = 34 + _PASS_BITS
# Maximum bytes of a row after decompression. The largest real row, for a node with 160 links, is under a megabyte.
_MAX_EXPANDED: Final = 16 << 20


metadata = sa.MetaData()
_Id = sa.BigInteger().with_variant(sa.Integer(), "sqlite")
schema = sa.Table("history_schema", metadata, sa.Column("version", sa.Integer, nullable=False))
nodes = sa.Table(
    "history_nodes",
    metadata,
    sa.Column("id", _Id, primary_key=True, autoincrement=False),
    sa.Column("name", sa.String, nullable=False, unique=True),
)
# For the minute and the hour resolution, this table stores the time up to which summaries have been computed.
marks = sa.Table(
    "history_marks",
    metadata,
    sa.Column("level", sa.String, primary_key=True),
    sa.Column("until", sa.BigInteger, nullable=False),
)


def _rows_table(name: str) -> sa.Table:
    identifier = sa.Column("id", _Id, primary_key=True, autoincrement=False)
    return sa.Table(name, metadata, identifier, sa.Column("data", sa.LargeBinary, nullable=False))


rows = {level: _rows_table(f"history_{level.name}") for level in LEVELS}
# Release 0.10 ignores these tables.
usage_rows = {level: _rows_table(f"history_usage_{level.name}") for level in (MINUTE, HOUR)}
ALL_ROWS: Final = (*rows.items(), *usage_rows.items())


def row_id(number: int, at: int, setbacks: int = 0) -> int:
    return (number << _NODE_BITS) + (max(at, 0) << _PASS_BITS) + setbacks % (1 << _PASS_BITS)


def decompress(data: bytes) -> bytes:
    """Decompress a row. Raise `zlib.error` or `ValueError` if it is corrupt or too large."""
    stream = zlib.decompressobj()
    expanded = stream.decompress(data, _MAX_EXPANDED)
    if not stream.eof:
        raise ValueError(f"it is truncated, or expands to more than {_MAX_EXPANDED >> 20} MB")
    return expanded
