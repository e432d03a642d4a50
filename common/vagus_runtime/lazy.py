"""Avoids loading modules that a library imports but vagus never uses.

With `importlib.util.LazyLoader`, importing such a module succeeds as usual, but the module's code does not run yet. The
code runs when one of the module's attributes is first accessed. The libraries need no changes.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import LazyLoader
from types import ModuleType


class _LazyInitLoader(SourceFileLoader):
    """Runs a package's `__init__.py` only when one of the names that it defines is needed."""

    def exec_module(self, module: ModuleType) -> None:
        def load_and_get(name: str) -> object:
            # `from package import submodule` first looks for an attribute, and imports the submodule if there is none.
            if PathFinder.find_spec(f"{module.__name__}.{name}", module.__path__) is not None:
                raise AttributeError(name)
            del vars(module)["__getattr__"]
            SourceFileLoader.exec_module(self, module)
            return getattr(module, name)

        vars(module)["__getattr__"] = load_and_get


class _LazyInitFinder:
    def __init__(self, package: str) -> None:
        self._package = package

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path, target) if name == self._package else None
        if spec is not None and isinstance(spec.loader, SourceFileLoader):
            spec.loader = _LazyInitLoader(name, spec.loader.path)
        return spec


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
    """Delay the loading of every module whose name starts with one of `prefixes` until the module is first used.

    Do not apply this to a module that several threads use. Before Python 3.12, a module is loaded twice if two threads
    first use it at the same time.
    """
    sys.meta_path.insert(0, _LazyFinder(prefixes))


def import_without(module: str, optional: str) -> None:
    """Import `module` as if the library `optional`, which it can do without, were not installed."""
    if optional not in sys.modules:
        sys.modules[optional] = None  # type: ignore[assignment]
        try:
            import_module(module)
        finally:
            del sys.modules[optional]


def postpone_init(package: str) -> None:
    """Allow importing single modules of `package` without everything that its `__init__.py` imports.

    `postpone` cannot do this, because importing a submodule counts as a use of the package.
    """
    sys.meta_path.insert(0, _LazyInitFinder(package))
