"""Reads the tables that the benchmarks print."""

from __future__ import annotations

import re


def cells(output: str, table_title: str, row_title: str) -> list[str]:
    [table] = [part for part in output.split("\n\n") if part.lstrip().startswith(table_title)]
    rows = (re.split(r"\s{2,}", line.strip()) for line in table.splitlines())
    return next(row[1:] for row in rows if row[0] == row_title)
