"""Tests changing one key of a settings file."""

from __future__ import annotations

import pytest

from vagus_install.toml_text import set_values


@pytest.mark.parametrize(
    ("old", "comment"),
    [
        ("1", ""),
        ("1", "  # agreed with #ops"),
        ('"a # b"', ""),
        ('"a # b"', " # why"),
        ("[\n  1, # the first\n]", " # why"),
    ],
)
def test_comment_after_a_changed_value_stays(old: str, comment: str) -> None:
    before, after = (f"[join]\nport = {value}{comment}\n# next\nother = 3 # kept\n" for value in (old, 2))
    assert set_values(before, "join", {"port": 2}) == after
    assert set_values(before, "join", {"port": None}) == "[join]\n# next\nother = 3 # kept\n"
