"""Turns data from the fleet into coloured terminal text.

The data is treated as plain text: markup is not interpreted and control characters are replaced.
"""

from __future__ import annotations

from typing import Final

from rich.text import Text

from vagus_controller.ctl.invocation import adapt_hints
from vagus_controller.models.records import Severity

_STYLES: Final = {
    Severity.OK: "green",
    Severity.INFO: "blue",
    Severity.WARNING: "yellow",
    Severity.CRITICAL: "bold red",
    Severity.UNKNOWN: "magenta",
}


def text(value: str, severity: Severity | None = None) -> Text:
    clean = "".join(char if char.isprintable() else "\ufffd" for char in adapt_hints(value))
    return Text(clean, style=_STYLES[severity] if severity is not None else "")
