"""Defers the loading of modules that libraries import but vagus never uses, with `importlib.util.LazyLoader`.

The libraries are not modified. Each module is importable as usual, and loads on its first attribute access.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import LazyLoader
from types import ModuleType


class _LazyFinder:
    """A `sys.meta_path` finder that loads matching modules lazily."""

    def __init__(self, prefixes: tuple[str, ...]) -> None:
        self._prefixes = prefixes

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if not name.startswith(self._prefixes):
            return None
        spec = PathFinder.find_spec(name, path, target)
        if spec is not None and spec.loader is not None:
            spec.loader = LazyLoader(spec.loader)
        return spec


def postpone(*prefixes: str) -> None:
    """Load modules whose names start with one of `prefixes` on first use instead of on import.

    Use this only for modules that at most one thread uses. Before Python 3.12, two concurrent first uses load a module
    twice.
    """
    sys.meta_path.insert(0, _LazyFinder(prefixes))
