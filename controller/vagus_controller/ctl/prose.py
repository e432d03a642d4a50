"""Prints the sentences with which a command begins: what is happening, what to do, and what vagus does next."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from rich.cells import cell_len, chop_cells
from rich.console import Console
from rich.text import Text

from vagus_controller.ctl.styles import text
from vagus_controller.models.records import Severity
from vagus_runtime.wrapping import wrap

NO_ACTION: Final = "No action is needed."

_INDENT: Final = "  "
_MIN_WIDTH: Final = 8


def print_wrapped(
    console: Console,
    message: str,
    severity: Severity | None = None,
    *,
    first: str = "",
    rest: str = "",
    bold: bool = False,
) -> None:
    """Print a paragraph, wrapped to the terminal. `first` and `rest` precede its first and its other lines."""
    width = max(console.width - max(len(first), len(rest)), _MIN_WIDTH)
    content = text(message, severity)
    lines: list[str] = []
    for line in wrap(content.plain, width, length=cell_len):
        # Split a word that is wider than the terminal, unless it is part of a command.
        lines += [line] if " " in line or "`" in line else chop_cells(line, width)
    for index, line in enumerate(lines or [""]):
        shown = Text(line, style="bold" if bold else content.style)
        console.print(Text(rest if index else first).append_text(shown), no_wrap=True, overflow="ignore", crop=False)


def explain(console: Console, headline: str, severity: Severity | None, *details: str) -> None:
    """Print a headline, with the details that are not empty indented below it."""
    print_wrapped(console, headline, severity)
    for detail in filter(None, details):
        print_wrapped(console, detail, first=_INDENT, rest=_INDENT)


def heading(console: Console, title: str) -> None:
    console.print()
    print_wrapped(console, title, bold=True)


def bullets(console: Console, title: str, items: Sequence[str]) -> None:
    if items:
        heading(console, title)
    for item in items:
        print_wrapped(console, item, first="- ", rest=_INDENT)


def print_doubts(console: Console, doubts: Sequence[str]) -> None:
    """Print an incident's open questions. Each is a clause that starts with a word such as "whether" or "why"."""
    for doubt in doubts:
        console.print()
        print_wrapped(console, with_stop(f"vagus cannot tell {doubt}"))


def hint(console: Console, message: str) -> None:
    """Print a closing paragraph, which usually names the command to run next."""
    console.print()
    print_wrapped(console, message)


def with_stop(message: str) -> str:
    return message if not message or message.endswith((".", "!", "?", "…")) else f"{message}."


def verb(number: int, singular: str, plural: str) -> str:
    return singular if number == 1 else plural
