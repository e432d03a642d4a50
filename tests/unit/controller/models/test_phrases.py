"""Tests that names from a node's machine stay on their line."""

from __future__ import annotations

import sys

import pytest

from vagus_controller.models.phrases import printable


@pytest.mark.parametrize(
    ("name", "shown"),
    [
        ("a\r\nTo do: b", r"a\r\nTo do: b"),
        ("\x1b[2Ja\x9b", r"\x1b[2Ja\x9b"),
        ("a\u2028b", r"a\u2028b"),
        ("\u202egpj.exe\u2066", r"\u202egpj.exe\u2066"),
        ("/mnt/\udcff", r"/mnt/\udcff"),
    ],
)
def test_control_characters_are_escaped_once(name: str, shown: str) -> None:
    assert printable(name) == printable(shown) == shown


@pytest.mark.parametrize("name", [r"mnt-my\x2ddata.mount", "/mnt/写真", "a ↔ b", "👩\u200d💻"])
def test_ordinary_names_are_unchanged(name: str) -> None:
    assert printable(name) == name


@pytest.mark.slow
def test_no_character_breaks_the_line() -> None:
    assert len(printable("".join(map(chr, range(sys.maxunicode + 1)))).encode().decode().splitlines()) == 1
