"""Chooses the test files for each change: those of its row in table.toml, and those that use the changed file."""

from __future__ import annotations

import tomllib
from collections.abc import Iterable, Iterator, Sequence
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final, NamedTuple

from affected.changes import Change, Kind
from affected.users import PRODUCT, UserIndex

TABLE: Final = Path(__file__).with_name("table.toml")
# These tiers run the product in the test's own process, so a test's imports show which code it can reach.
_IN_PROCESS: Final = ("tests/unit/", "tests/sim/")
# pytest loads these files for every test in their folder.
_LOADED_FOR_FOLDER: Final = ("conftest.py", "__init__.py")


class Row(NamedTuple):
    name: str
    paths: Sequence[str]
    tests: Sequence[str]


class Table(NamedTuple):
    always: Sequence[str]
    everything: Sequence[str]
    help_texts: Row
    rows: Sequence[Row]


class Choice(NamedTuple):
    """The test files for one change. `subject` is the name of its row, or else says why no row was used."""

    change: Change
    subject: str
    tests: frozenset[str]


def load_table() -> Table:
    document = tomllib.loads(TABLE.read_text(encoding="utf-8"))

    def expand(entries: str) -> Iterator[str]:
        for entry in entries.split():
            yield from expand(document["sets"][entry[1:]]) if entry.startswith("@") else [f"tests/{entry}"]

    def row(name: str, fields: dict[str, str]) -> Row:
        return Row(name, fields["paths"].split(), [*expand(fields["tests"])])

    rows = [row(name, fields) for name, fields in document["rows"].items()]
    help_texts = row("help texts", document["help-texts"])
    return Table([*expand("@always")], [*expand("@everything")], help_texts, rows)


def matches(path: str, patterns: Iterable[str]) -> bool:
    return any(fnmatchcase(path, f"{pattern}*" if pattern.endswith("/") else pattern) for pattern in patterns)


def is_test(path: str) -> bool:
    return path.startswith("tests/") and fnmatchcase(path.rpartition("/")[2], "test_*.py")


def tier_of(path: str) -> str:
    return path.split("/")[1]


class Selector:
    def __init__(self, root: Path, files: Sequence[str], table: Table) -> None:
        self.tests = [file for file in files if is_test(file)]
        self._table = table
        self._index = UserIndex(root, files)

    def choose(self, change: Change) -> Choice:
        subject, tests = self._choose(change)
        return Choice(change, subject, frozenset(tests | self._matching(self._table.always)))

    def _choose(self, change: Change) -> tuple[str, set[str]]:
        help_texts = self._table.help_texts
        if change.kind is Kind.DOCSTRINGS and matches(change.path, help_texts.paths):
            return help_texts.name, self._matching(help_texts.tests)
        if change.kind in (Kind.COMMENTS, Kind.DOCSTRINGS):
            return "only comments or docstrings", set()
        users = self._using_product(change.path) if change.path.startswith(PRODUCT) else self._using(change.path)
        if change.kind is Kind.PROSE:
            # This tier reads the manual only to run its commands.
            users = {test for test in users if tier_of(test) != "rollout"}
        row = next((row for row in self._table.rows if matches(change.path, row.paths)), None)
        if row is None:
            return "not in tests/affected/table.toml", users | self._matching(self._table.everything)
        return row.name, users | self._matching(row.tests)

    def _matching(self, patterns: Sequence[str]) -> set[str]:
        return {test for test in self.tests if matches(test, patterns)}

    def _using(self, path: str) -> set[str]:
        """Return the tests that use the file, however indirectly."""
        # Nothing imports a test, so a string with its name does not lead to further users.
        users = self._index.users(path, through=lambda user: not is_test(user))
        parts = (user.rpartition("/") for user in users if user.startswith("tests/"))
        folders = tuple(f"{folder}/" for folder, _, name in parts if name in _LOADED_FOR_FOLDER)
        return {test for test in self.tests if test in users or test.startswith(folders)}

    def _using_product(self, path: str) -> set[str]:
        """Return the tests that use a file of the product.

        Outside `_IN_PROCESS`, nearly every test imports a whole program. There, only the imports of the test and of
        its tier's helpers count, and the table adds the tests that reach the file through a program.
        """
        in_process = {test for test in self._using(path) if test.startswith(_IN_PROCESS)}
        folders = {f"tests/{tier_of(test)}/" for test in self.tests}
        return in_process.union(*(self._using_within(folder, path) for folder in folders))

    def _using_within(self, folder: str, path: str) -> set[str]:
        users = self._index.users(path, through=lambda user: user.startswith(folder))
        return {user for user in users if user.startswith(folder) and is_test(user)}
