"""Formats Markdown tables, and checks that the manual and the code have the same names."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

# The explanations in meanings.toml, by table and then by setting or code.
Meanings = dict[str, dict[str, str]]


class MismatchError(Exception):
    """The manual lacks a name that the code has, or has one that the code lacks."""


def require_same(place: str, documented: Iterable[str], actual: Iterable[str]) -> None:
    documented, actual = set(documented), set(actual)
    steps = [f"add {name}" for name in sorted(actual - documented)]
    steps += [f"remove {name}" for name in sorted(documented - actual)]
    if steps:
        raise MismatchError(f"{place} does not match the code: {', '.join(steps)}")


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    return "".join(map(_row, (header, ["---"] * len(header), *rows)))


def code_list(names: Iterable[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def _row(cells: Sequence[str]) -> str:
    line = " | ".join(cell.replace("|", r"\|") for cell in cells)
    return " ".join(f"| {line} |".split()) + "\n"
