"""Lays out tables for a terminal of any width.

When a table is too wide, its column of sentences moves beneath each row, and then the least important columns are
dropped. If the name in the first column still does not fit beside the other columns, the name gets its own line. A name
is split across lines only as a last resort.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from itertools import product
from typing import Final, NamedTuple

from rich.cells import cell_len
from rich.console import Console
from rich.table import Table
from rich.text import Text

_GAP: Final = 2
_INDENT: Final = 2
# A column of sentences must be at least this many characters wide. If there is less room, the column's text is printed
# beneath the row.
_MIN_READABLE_WIDTH: Final = 36
# Text of at most this many characters stays in its row, even if other columns must be dropped to make room.
_SHORT_NOTE_WIDTH: Final = 20
_MIN_COLUMN_WIDTH: Final = 8
# The positions at which a pair's name may be split across lines.
_BREAK_POINT: Final = re.compile(r"(?<=--)|(?=/)|(?<= )")
# Matches the name of a pair or link, optionally preceded by one word, as in "link a--b/overlay".
_PAIR_NAME: Final = re.compile(r"(\S+ )?\S+--\S+$")


class TableColumn(NamedTuple):
    """A table column.

    When space is short, the column with the highest `drop_order` is dropped first. A column with `drop_order` 0 is
    never dropped. `wraps` is true for a column of sentences, which may span several lines.
    """

    title: str
    drop_order: int = 0
    wraps: bool = False


class TableLayout(NamedTuple):
    """The columns that appear side by side, and their widths.

    If `above` is true, the first column gets its own line before each row. `beneath` is the index of a column that is
    printed on its own lines after each row.
    """

    columns: tuple[int, ...]
    widths: tuple[int, ...]
    above: bool = False
    beneath: int | None = None


def table(console: Console, columns: Sequence[TableColumn], rows: Sequence[Sequence[Text]]) -> None:
    """Print a table with at least one row.

    Each row must have a cell for every column, including the columns that are dropped for lack of space.
    """
    max_widths = [
        max(cell_len(column.title), *(row[index].cell_len for row in rows)) for index, column in enumerate(columns)
    ]
    layout = choose_layout(columns, max_widths, console.width)
    for line in _table_lines(console, columns, rows, layout):
        line.rstrip()
        console.print(line, no_wrap=True, overflow="ignore", crop=False)


def choose_layout(columns: Sequence[TableColumn], max_widths: Sequence[int], width: int) -> TableLayout:
    """Return the layout that shows the most columns within `width` characters.

    If no layout fits, the names in the first column are split across lines.
    """
    order = sorted(
        (index for index, column in enumerate(columns) if column.drop_order), key=lambda i: -columns[i].drop_order
    )
    wrapping_column = max((index for index, column in enumerate(columns) if column.wraps), default=None)
    attempts = list(product(range(len(order) + 1), (None, wrapping_column)))
    if wrapping_column is not None and max_widths[wrapping_column] <= _SHORT_NOTE_WIDTH:
        attempts.sort(key=lambda attempt: attempt[1] is not None)
    for above in (False, True):
        for dropped, beneath in attempts:
            hidden = {*order[:dropped], *((0,) if above else ()), beneath}
            shown = tuple(index for index in range(len(columns)) if index not in hidden)
            room = width - (_INDENT if above else 0) - _GAP * (len(shown) - 1)
            min_widths = [min(max_widths[i], _MIN_READABLE_WIDTH) if columns[i].wraps else max_widths[i] for i in shown]
            if shown and sum(min_widths) <= room:
                return TableLayout(
                    shown, tuple(_distribute_width(min_widths, [max_widths[i] for i in shown], room)), above, beneath
                )
    shown = tuple(i for i, column in enumerate(columns) if not column.drop_order and i != wrapping_column)
    above = (_MIN_COLUMN_WIDTH + _GAP) * len(shown) - _GAP > width and len(shown) > 1
    shown = shown[1:] if above else shown
    room = width - (_INDENT if above else 0) - _GAP * (len(shown) - 1)
    widths = [max_widths[index] for index in shown]
    while sum(widths) > room and max(widths) > 1:
        widths[widths.index(max(widths))] -= 1
    return TableLayout(shown, tuple(widths), above, wrapping_column)


def _distribute_width(min_widths: list[int], max_widths: list[int], room: int) -> list[int]:
    """Return the column widths. Spare room goes to the columns that are below their maximum, from left to right."""
    spare = room - sum(min_widths)
    widths = []
    for low, high in zip(min_widths, max_widths, strict=True):
        extra = min(high - low, spare)
        spare -= extra
        widths.append(low + extra)
    return widths


def _table_lines(
    console: Console, columns: Sequence[TableColumn], rows: Sequence[Sequence[Text]], layout: TableLayout
) -> Iterator[Text]:
    indent = " " * _INDENT if layout.above else ""
    titles = [Text(columns[index].title.upper(), style="bold") for index in layout.columns]
    if layout.above:
        yield Text(columns[0].title.upper(), style="bold")
    yield from _row_lines(console, titles, layout.widths, indent)
    for row in rows:
        if layout.above and row[0]:
            yield from _wrap_name(console, row[0], console.width).split()
        yield from _row_lines(console, [row[index] for index in layout.columns], layout.widths, indent)
        if layout.beneath is not None and row[layout.beneath]:
            wrap_width = max(console.width - 2 * _INDENT, _MIN_COLUMN_WIDTH)
            for line in row[layout.beneath].wrap(console, wrap_width, overflow="fold"):
                yield Text(" " * 2 * _INDENT).append_text(line)


def _row_lines(console: Console, cells: Sequence[Text], widths: Sequence[int], indent: str) -> Iterator[Text]:
    grid = Table.grid(padding=(0, _GAP, 0, 0), pad_edge=True)
    row = []
    for cell, width in zip(cells, widths, strict=True):
        grid.add_column(width=width, overflow="fold")
        row.append(_wrap_name(console, cell, width) if _PAIR_NAME.match(cell.plain) else cell)
    grid.add_row(*row)
    # The gap after the last column is stripped, so it needs no room on the screen.
    for line in console.render_lines(grid, console.options.update_width(console.width + _GAP), pad=False):
        yield Text.assemble(indent, *((segment.text, segment.style or "") for segment in line))


def _wrap_name(console: Console, name: Text, width: int) -> Text:
    """Wrap a name at its separators. A part between two separators is split only if it is wider than `width`."""
    lines: list[Text] = []
    for part in name.divide([match.start() for match in _BREAK_POINT.finditer(name.plain) if match.start()]):
        if lines and lines[-1].cell_len + part.cell_len <= width:
            lines[-1].append_text(part)
        else:
            lines += part.wrap(console, width, overflow="fold")
    return Text("\n").join(lines)
