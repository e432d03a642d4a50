"""Wraps text for a terminal, so that the commands in it can still be copied."""

from __future__ import annotations

import re
import shutil
from collections.abc import Callable
from typing import Final

_MAX_WIDTH: Final = 100
# A word, a number with its unit, or a command in backticks, together with the punctuation around it.
_TOKEN: Final = re.compile(r"(?:`[^`]*`|\d (?:ms|s|min|h|d|%)(?!\w)|\S)+")
# A line break inside quotes would become part of the argument.
_ARGUMENT: Final = re.compile(r"""(?:\\.|'[^']*'|"(?:\\.|[^"\\])*"|\S)+""")


def terminal_width() -> int:
    """Return the width for prose, which is 80 if the output is not a terminal."""
    return min(shutil.get_terminal_size().columns, _MAX_WIDTH)


def wrap(text: str, width: int, first: str = "", rest: str = "", length: Callable[[str], int] = len) -> list[str]:
    """Wrap `text` after the prefix `first`, and start the following lines with `rest`.

    A command stays on one line if it fits. Otherwise its lines end with a backslash, so that a shell joins them again.
    Control characters are replaced, because the text may quote other programs. `length` measures a text.
    """
    lines: list[str] = []
    for token in _TOKEN.findall("".join(char if char.isprintable() else " " for char in text)):
        if lines and length(lines[-1]) + 1 + length(token) <= width:
            lines[-1] += f" {token}"
            continue
        prefix = rest if lines else first
        if len(prefix) + length(token) <= width or "`" not in token:
            lines.append(prefix + token)
        else:
            lines += split_command(token, width, prefix, rest)
    return lines


def split_command(command: str, width: int, first: str = "", rest: str = "") -> list[str]:
    """Break a command between its arguments. An argument that is wider than `width` stays whole."""
    head, *words = _ARGUMENT.findall(command)
    lines = [first + head]
    for word in words:
        if len(f"{lines[-1]} {word} \\") <= width:
            lines[-1] += f" {word}"
        else:
            lines[-1] += " \\"
            lines.append(rest + word)
    return lines
