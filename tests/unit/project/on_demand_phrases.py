"""Finds the words that the on-demand tests look for in messages, where there is no code or state to check instead."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

from support.advice_table import FIRST_ROUND, OWN_KERNEL, SECOND_ROUND
from support.sources import REPOSITORY, parsed, strings

_TESTS = REPOSITORY / "tests"
_TIERS = ("ansible", "arm64", "tailscale", "kubernetes", "kernel")
_SEARCHES = ("startswith", "endswith", "count", "wait_for", "until_notified", "assert_fails_over_and_is_named")
# Matches the parts of a phrase that the source code need not contain: host names, paths, numbers and punctuation.
_VARIABLE = re.compile(r"\b(?:austin|tokyo|berlin|vps|pi|systemd)\b|\S*[^\sa-zA-Z,:;]\S*|[,:;]")
FROM_OTHER_PROGRAMS = {
    "Unable to locate package",
    "Unable to open config file",
    *("command not found", "has been hidden", "mark set", "table inet host", "kubectl create clusterrole"),
    *("Fatal Python error: Aborted", "Watchdog timeout", "Call Trace", "Main process exited"),
}


def on_demand_phrases() -> Iterator[tuple[Path, str]]:
    for file in (file for tier in _TIERS for file in (_TESTS / tier).glob("test_*.py")):
        for node in ast.walk(parsed(file)):
            for literal in _searched_for(node):
                if isinstance(literal, ast.Constant | ast.JoinedStr):
                    yield from ((file, phrase) for phrase in strings(literal))
    for fault in (*FIRST_ROUND, *SECOND_ROUND, *OWN_KERNEL):
        # The script that causes a fault chooses the names of its mounts and units.
        names = set(re.findall(r"\w{3,}", fault.cause))
        for phrase in (fault.title, fault.ends):
            yield _TESTS / "advice_table.py", " ".join("…" if word in names else word for word in phrase.split())


def _searched_for(node: ast.AST) -> list[ast.expr]:
    if isinstance(node, ast.Compare) and isinstance(node.ops[0], ast.In | ast.NotIn):
        return [node.left]
    if isinstance(node, ast.Call) and getattr(node.func, "attr", getattr(node.func, "id", "")) in _SEARCHES:
        return node.args
    return []


def fixed_fragments(phrase: str) -> list[str]:
    """Return the runs of two or more words that the source code must contain as they are."""
    return [fragment.strip() for fragment in _VARIABLE.split(phrase) if " " in fragment.strip()]
