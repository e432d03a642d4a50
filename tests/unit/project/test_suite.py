"""Enforces the rules that docs/contributing/testing.md sets for the tests themselves."""

from __future__ import annotations

import ast
import re

import pytest

from support import wording
from support.sources import REPOSITORY, strings, texts
from unit.project.on_demand_phrases import FROM_OTHER_PROGRAMS, fixed_fragments, on_demand_phrases

TESTS = REPOSITORY / "tests"
PHRASES = {name: phrase for name, phrase in vars(wording).items() if name.isupper()}


def test_every_phrase_in_wording_py_occurs_in_the_source_code() -> None:
    """If a phrase were gone from the source, a test that asserts its absence from some output could never fail."""
    assert {name: phrase for name, phrase in PHRASES.items() if phrase not in texts()} == {}


@pytest.mark.slow
def test_assertions_use_wording_constants_instead_of_literal_phrases() -> None:
    violations = set()
    for file in TESTS.rglob("test_*.py"):
        source = file.read_text()
        if spelled := {name: phrase for name, phrase in PHRASES.items() if phrase in source}:
            for node in ast.walk(ast.parse(source)):
                if isinstance(node, ast.Assert):
                    literals = "\0".join(strings(node.test))
                    violations |= {
                        f"{file}:{node.lineno}: use wording.{name}" for name in spelled if spelled[name] in literals
                    }
    assert not violations


def test_no_module_imports_helpers_from_a_test_module() -> None:
    test_import = re.compile(r"^\s*from (\w+\.)*test_\w+ import", re.MULTILINE)
    assert [str(file) for file in TESTS.rglob("*.py") if test_import.search(file.read_text())] == []


def test_phrases_that_on_demand_tests_look_for_occur_in_the_source_code() -> None:
    """Rewording a message must fail this test, and not one that takes an hour."""
    # Also search the raw playbooks, because `texts` removes Jinja expressions, and some messages are inside them.
    playbooks = " ".join(file.read_text() for file in (REPOSITORY / "ansible").rglob("*.yml"))
    source = " ".join(f"{texts()} {playbooks}".lower().split())
    missing = {
        f"{file.relative_to(TESTS)}: {fragment}"
        for file, phrase in on_demand_phrases()
        if phrase not in FROM_OTHER_PROGRAMS
        for fragment in fixed_fragments(phrase)
        if fragment.lower() not in source
    }
    assert not missing, "\n".join(sorted(missing))
