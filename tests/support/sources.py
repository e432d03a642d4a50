"""Parses vagus's source files once, for tests that check them against rules and documentation."""

from __future__ import annotations

import ast
import re
import tomllib
from collections.abc import Iterator
from functools import cache
from pathlib import Path

REPOSITORY = Path(__file__).parents[2]
_WHEEL = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())["tool"]["hatch"]["build"]["targets"]["wheel"]
# The folder of each of the product's packages by its name, and the top-level folders that hold them.
PACKAGES = {Path(path).name: REPOSITORY / path for path in _WHEEL["packages"]}
ROOTS = tuple(sorted({folder.parent.name for folder in PACKAGES.values()}))
# Words that no text may use for Tailscale or the backup. Identifiers such as a--b/overlay and `overlay` do not match.
OLD_NETWORK_NAME = (
    r"""(?i)(?<![\w/.`"#-])(?<!--to )"""
    r"(overlay|primary|fallback|(?<!on )standby(?! controller| add))"
    r"(?![\w/-]|\.\w)"
)


@cache
def parsed(file: Path) -> ast.Module:
    return ast.parse(file.read_text(), str(file))


@cache
def walk(tree: ast.AST) -> tuple[ast.AST, ...]:
    """Return the nodes of `ast.walk`, which takes longer than the checks that use it."""
    return tuple(ast.walk(tree))


def strings(node: ast.AST) -> Iterator[str]:
    """Yield every string in the code except docstrings, with `…` in place of interpolated values."""
    docstrings = set()
    for child in walk(node):
        if isinstance(child, ast.Expr):
            docstrings.add(child.value)
        elif isinstance(child, ast.JoinedStr):
            yield "".join(str(part.value) if isinstance(part, ast.Constant) else "…" for part in child.values)
        elif isinstance(child, ast.Constant) and isinstance(child.value, str) and child not in docstrings:
            yield re.sub(r"%[-.0-9]*[sdgfr]", "…", child.value)


@cache
def texts() -> str:
    """Return all text that the programs and playbooks can print, separated by NUL characters."""
    fragments: list[str] = []
    for root in (*ROOTS, "ansible", "packaging"):
        for file in (REPOSITORY / root).rglob("*.py"):
            fragments += strings(parsed(file))
        for file in (REPOSITORY / root).rglob("*.yml"):
            fragments.append(re.sub(r"\{\{.*?\}\}", "…", " ".join(file.read_text().split())))
    return "\0".join(fragments)
