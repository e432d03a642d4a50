"""Finds the Python files that use a file: those that import it, and those that name it in a string."""

from __future__ import annotations

import ast
import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Final

from support.sources import ROOTS

PRODUCT: Final = tuple(f"{root}/" for root in ROOTS)
# The folders on Python's path: the installed packages, and `pythonpath` in pyproject.toml.
IMPORT_ROOTS: Final = (*PRODUCT, "lab/", "tests/", "tests/ansible/", "bench/", "packaging/release/", "ansible/plugins/")
# A module's name in a string, as in `python -m` or in a script for a subprocess.
_MODULE: Final = re.compile(r"\bvagus_\w+(?:\.\w+)+")
_LEADING_PARENTS: Final = re.compile(r"^(\.*/)+")
_FILE: Final = re.compile(r"[\w./-]*\w[./]\w[\w./-]*")


class UserIndex:
    def __init__(self, root: Path, files: Iterable[str]) -> None:
        # Both are keyed by name and not by file, so that they also find the users of a deleted file.
        self._importers: dict[str, set[str]] = defaultdict(set)
        self._mentions: dict[str, set[str]] = defaultdict(set)
        for file in files:
            if file.endswith(".py"):
                self._add(file, (root / file).read_bytes())

    def _add(self, file: str, source: bytes) -> None:
        try:
            nodes = list(_nodes(ast.parse(source)))
        except (SyntaxError, ValueError):
            # The tests that import this file will report the error.
            return
        for node in nodes:
            for module in _imported_modules(node, file):
                parts = module.split(".")
                for length in range(1, len(parts) + 1):
                    self._importers[".".join(parts[:length])].add(file)
            # The product's strings name the files of an installed machine, and the pages that it links to.
            if not file.startswith(PRODUCT) and _FILE.fullmatch(text := _text(node)):
                self._mentions[_LEADING_PARENTS.sub("", text)].add(file)

    def direct_users(self, path: str) -> set[str]:
        parts = path.split("/")
        endings = ("/".join(parts[start:]) for start in range(len(parts)))
        return set().union(
            *(self._importers.get(module, ()) for module in _module_names(path)),
            *(self._mentions.get(ending, ()) for ending in endings),
        )

    def users(self, path: str, through: Callable[[str], bool]) -> set[str]:
        """Return the file and its users. If `through` accepts a user, add the users of that one too, and so on."""
        found, waiting = {path}, [path]
        while waiting:
            new = self.direct_users(waiting.pop()) - found
            found |= new
            waiting += filter(through, new)
        return found


def _nodes(tree: ast.AST) -> Iterator[ast.AST]:
    """Yield the imports and the constants, except docstrings."""
    waiting = [tree]
    while waiting:
        node = waiting.pop()
        if isinstance(node, ast.Import | ast.ImportFrom | ast.Constant):
            yield node
        elif not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)):
            waiting += ast.iter_child_nodes(node)


def _text(node: ast.AST) -> str:
    return node.value if isinstance(node, ast.Constant) and isinstance(node.value, str) else ""


def _imported_modules(node: ast.AST, file: str) -> list[str]:
    if isinstance(node, ast.Import):
        return [alias.name for alias in node.names]
    if isinstance(node, ast.ImportFrom):
        parents = _module_names("/".join([*file.split("/")[: -node.level], "__init__.py"])) if node.level else [""]
        names = ((parent, node.module, alias.name) for parent in parents for alias in node.names)
        return [".".join(filter(None, parts)) for parts in names]
    return [name for module in _MODULE.findall(_text(node)) for name in (module, f"{module}.__main__")]


def _module_names(path: str) -> list[str]:
    if not path.endswith(".py"):
        return []
    module = path.removesuffix(".py").removesuffix("/__init__")
    return [module.removeprefix(root).replace("/", ".") for root in IMPORT_ROOTS if module.startswith(root)]
