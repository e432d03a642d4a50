"""Lays out tables for a terminal of any width.

The least important columns are dropped first. A name is kept whole for as long as possible, on a line of its own if it
does not fit beside the other columns.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from rich.cells import cell_len
from rich.console import Console
from rich.text import Text

_GAP: Final = 2
_INDENT: Final = 2
# Minimum readable width for a column of sentences. With less room, the text goes beneath its row.
_READABLE: Final = 24
_NARROWEST: Final = 8
# The positions at which a pair's name may be split across lines.
_JOINT: Final = re.compile(r"(?<=--)|(?=/)|(?<= )")
# Matches a pair or link name, optionally preceded by one word such as the kind of a verdict.
_PAIR: Final = re.compile(r"(\S+ )?\S+--\S+$")


class Column(NamedTuple):
    """A table column.

    When space is short, the column with the highest `leaves` is dropped first; 0 means never. `wraps` marks a column of
    sentences that may span several lines.
    """

    title: str
    leaves: int = 0
    wraps: bool = False


class Layout(NamedTuple):
    """The columns that appear side by side, and their widths.

    If `above` is true, the first column gets its own line before each row. `beneath` is the index of a column that is
    printed on its own lines after each row.
    """

    columns: tuple[int, ...]
    widths: tuple[int, ...]
    above: bool = False
    beneath: int | None = None


def table(console: Console, columns: Sequence[Column], rows: Iterable[Sequence[Text]], empty: Text) -> None:
    """Print a table, or `empty` if there are no rows. Each row has a cell for every column, shown or not."""
    rows = list(rows)
    if not rows:
        console.print(empty)
        return
    widest = [
        max(cell_len(column.title), *(row[index].cell_len for row in rows)) for index, column in enumerate(columns)
    ]
    found = arranged(columns, widest, console.width)
    for line in _lines(console, columns, rows, found):
        line.rstrip()
        console.print(line, no_wrap=True, overflow="ignore", crop=False)


def arranged(columns: Sequence[Column], widest: Sequence[int], width: int) -> Layout:
    """Return the most complete layout that fits `width`. As a last resort, names are split across lines."""
    order = sorted((index for index, column in enumerate(columns) if column.leaves), key=lambda i: -columns[i].leaves)
    sentence = max((index for index, column in enumerate(columns) if column.wraps), default=None)
    places = [(False, None), (False, sentence), (True, None), (True, sentence)]
    for above, beneath in places:
        for gone in range(len(order) + 1):
            left_out = {*order[:gone], *((0,) if above else ()), beneath}
            shown = tuple(index for index in range(len(columns)) if index not in left_out)
            room = width - (_INDENT if above else 0) - _GAP * (len(shown) - 1)
            least = [min(widest[i], _READABLE) if columns[i].wraps else widest[i] for i in shown]
            if shown and sum(least) <= room:
                return Layout(shown, tuple(_spread(least, [widest[i] for i in shown], room)), above, beneath)
    shown = tuple(i for i, column in enumerate(columns) if not column.leaves and i != sentence)
    above = (_NARROWEST + _GAP) * len(shown) - _GAP > width and len(shown) > 1
    shown = shown[1:] if above else shown
    room = width - (_INDENT if above else 0) - _GAP * (len(shown) - 1)
    widths = [widest[index] for index in shown]
    while sum(widths) > room and max(widths) > 1:
        widths[widths.index(max(widths))] -= 1
    return Layout(shown, tuple(widths), above, sentence)


def _spread(least: list[int], wanted: list[int], room: int) -> list[int]:
    """Return the column widths, giving spare room to the columns that want more, from left to right."""
    left = room - sum(least)
    found = []
    for low, high in zip(least, wanted, strict=True):
        more = min(high - low, left)
        left -= more
        found.append(low + more)
    return found


def _lines(
    console: Console, columns: Sequence[Column], rows: Sequence[Sequence[Text]], found: Layout
) -> Iterator[Text]:
    indent = " " * _INDENT if found.above else ""
    titles = [Text(columns[index].title.upper(), style="bold") for index in found.columns]
    if found.above:
        yield Text(columns[0].title.upper(), style="bold")
    yield from _row(console, titles, found.widths, indent)
    for row in rows:
        if found.above and row[0]:
            yield from _broken(console, row[0], console.width)
        yield from _row(console, [row[index] for index in found.columns], found.widths, indent)
        if found.beneath is not None and row[found.beneath]:
            within = max(console.width - 2 * _INDENT, _NARROWEST)
            for line in row[found.beneath].wrap(console, within, overflow="fold"):
                yield Text(" " * 2 * _INDENT).append_text(line)


def _row(console: Console, cells: Sequence[Text], widths: Sequence[int], indent: str) -> Iterator[Text]:
    """Yield the lines of one table row, as many as its tallest cell needs."""
    columns = [
        (_broken if _PAIR.match(cell.plain) else _wrapped)(console, cell, width)
        for cell, width in zip(cells, widths, strict=True)
    ]
    for number in range(max(map(len, columns), default=0)):
        line = Text(indent)
        for lines, width in zip(columns, widths, strict=True):
            part = lines[number].copy() if number < len(lines) else Text()
            part.rstrip()
            line.append_text(part).append(" " * (width - part.cell_len + _GAP))
        yield line


def _wrapped(console: Console, sentence: Text, width: int) -> list[Text]:
    return list(sentence.wrap(console, width, overflow="fold"))


def _broken(console: Console, name: Text, width: int) -> list[Text]:
    """Wrap a name at its separators, and split within a part only if that part is too long."""
    lines: list[Text] = []
    for part in name.divide([joint.start() for joint in _JOINT.finditer(name.plain) if joint.start()]):
        if lines and lines[-1].cell_len + part.cell_len <= width:
            lines[-1].append_text(part)
        else:
            lines += _wrapped(console, part, width)
    return lines
