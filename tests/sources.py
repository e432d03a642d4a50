"""Parses vagus's source files once, for tests that check them against rules and documentation."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

REPOSITORY = Path(__file__).parents[1]
_ROOTS = ("agent", "controller", "install", "demo", "protocol", "runtime", "ansible", "packaging")


@cache
def parsed(file: Path) -> ast.Module:
    return ast.parse(file.read_text(), str(file))


def strings(node: ast.AST) -> Iterator[str]:
    """Yield every string in the code except docstrings, with `…` in place of interpolated values."""
    docstrings = set()
    for each in ast.walk(node):
        if isinstance(each, ast.Expr):
            docstrings.add(each.value)
        elif isinstance(each, ast.JoinedStr):
            yield "".join(str(part.value) if isinstance(part, ast.Constant) else "…" for part in each.values)
        elif isinstance(each, ast.Constant) and isinstance(each.value, str) and each not in docstrings:
            yield re.sub(r"%[-.0-9]*[sdgfr]", "…", each.value)


@cache
def texts() -> str:
    """Return all text that the programs and playbooks can print, separated by NUL characters."""
    found: list[str] = []
    for root in _ROOTS:
        for file in (REPOSITORY / root).rglob("*.py"):
            found += strings(parsed(file))
        for file in (REPOSITORY / root).rglob("*.yml"):
            found.append(re.sub(r"\{\{.*?\}\}", "…", " ".join(file.read_text().split())))
    return "\0".join(found)
