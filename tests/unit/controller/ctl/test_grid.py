"""Tests that vagusctl's tables fit terminals of any width."""

from __future__ import annotations

import io
import random

from rich.console import Console
from rich.text import Text

from vagus_controller.ctl.grid import TableColumn, choose_layout, table

COLUMNS = (
    TableColumn("pair"),
    TableColumn("state"),
    TableColumn("rtt", 1),
    TableColumn("loss", 2),
    TableColumn("reason", wraps=True),
)


def render(width: int, *rows: tuple[str, ...]) -> list[str]:
    out = io.StringIO()
    console = Console(file=out, width=width, highlight=False, markup=False, emoji=False)
    table(console, COLUMNS, [[Text(cell) for cell in row] for row in rows])
    return out.getvalue().splitlines()


def test_narrow_table_drops_minor_columns_and_moves_long_text_below() -> None:
    row = ("tokyo-1--austin-2", "down", "120 ms", "100 %", "no probe gets through in either direction")
    assert render(90, row)[0].split() == ["PAIR", "STATE", "RTT", "LOSS", "REASON"]
    assert render(64, row)[0].split() == ["PAIR", "STATE", "RTT", "LOSS"]
    assert render(34, row)[0].split() == ["PAIR", "STATE", "RTT"]
    assert render(40, row) == [
        "PAIR               STATE  RTT     LOSS",
        "tokyo-1--austin-2  down   120 ms  100 %",
        "    no probe gets through in either",
        "    direction",
    ]


def test_name_too_wide_for_the_table_gets_its_own_line() -> None:
    name = "austin-raspberry-pi-4--tokyo-raspberry-pi-5"
    assert render(46, (name, "down", "120 ms", "9 %", "")) == [
        "PAIR",
        "  STATE  RTT     LOSS  REASON",
        name,
        "  down   120 ms  9 %",
    ]


def test_short_note_stays_in_its_row() -> None:
    assert render(44, ("tokyo-1--austin-2", "down", "120 ms", "100 %", "on backup")) == [
        "PAIR               STATE  RTT     REASON",
        "tokyo-1--austin-2  down   120 ms  on backup",
    ]


def test_table_fits_any_width_and_keeps_essential_columns() -> None:
    rng = random.Random(7)
    for _ in range(2000):
        widest = [rng.choice((3, 9, 20, 60, 130)) for _ in COLUMNS]
        width = rng.randint(20, 200)
        layout = choose_layout(COLUMNS, widest, width)
        indent = 2 if layout.above else 0
        assert indent + sum(layout.widths) + 2 * (len(layout.widths) - 1) <= width
        assert 1 in layout.columns
        assert {0, 4} <= {*layout.columns, *((0,) if layout.above else ()), layout.beneath}
