"""Rules of CONTRIBUTING.md for the tests themselves."""

from __future__ import annotations

import ast
import re

import wording
from sources import REPOSITORY, strings, texts

TESTS = REPOSITORY / "tests"
PHRASES = {name: phrase for name, phrase in vars(wording).items() if name.isupper()}


def test_every_shared_phrase_is_one_that_vagus_says() -> None:
    """Otherwise a test that it is not said would pass for ever."""
    assert {name: phrase for name, phrase in PHRASES.items() if phrase not in texts()} == {}


def test_no_assertion_spells_a_shared_phrase_itself() -> None:
    found = set()
    for file in TESTS.rglob("test_*.py"):
        source = file.read_text()
        if spelled := {name: phrase for name, phrase in PHRASES.items() if phrase in source}:
            for node in ast.walk(ast.parse(source)):
                if isinstance(node, ast.Assert):
                    said = "\0".join(strings(node.test))
                    found |= {f"{file}:{node.lineno}: use wording.{name}" for name in spelled if spelled[name] in said}
    assert not found


def test_no_module_takes_helpers_from_a_module_of_tests() -> None:
    takes = re.compile(r"^\s*from (\w+\.)*test_\w+ import", re.MULTILINE)
    assert [str(file) for file in TESTS.rglob("*.py") if takes.search(file.read_text())] == []
