"""Shortens a notification until it fits into one message of its service.

Apprise sends a long message as it is, and the service rejects it. Apprise can also truncate the message, but that
loses the link, and counts characters where some services count bytes.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, Final

from vagus_controller.notify.markup import format_message, plugin_name

# Plugins whose service counts UTF-8 bytes, although Apprise does not say so. The others are measured in UTF-16 units,
# which is never fewer than the number of characters.
_COUNT_BYTES: Final = {
    *("Aprs", "Bark", "DingTalk", "FCM", "Feishu", "GoogleChat", "Gorush", "IRC", "Instagram", "Kumulos", "Lark"),
    *("Matrix", "Notifico", "Pushy", "SNS", "Vapid", "Zulip"),
}
# The most characters that Apprise adds when it joins the title and the body, for each format.
_TITLE_MARKUP: Final = {"text": 2, "markdown": 4, "html": 16}
# Drop a line rather than cut all lines to fewer characters than this.
_MIN_WIDTH: Final = 160
_MIN_LAST_WIDTH: Final = 24
_REFERENCE: Final = re.compile(r"https?://\S+|Incident \d+")
_CUT: Final = "..."


def fit_message(service: Any, title: str, body: str, note: str = "") -> dict[str, Any]:
    """Return the arguments for the service's `notify` method. The title, the first lines and the link are kept."""
    lines = (body + note).splitlines()
    if service.overflow_mode == "split":
        # A retry sends only the missing parts. The note changes over time, so it must not affect where they begin.
        message = format_message(service, title, body + note)
        return message if _fits(service, **message) else format_message(service, title, body)
    if not _title_fits(service, title):
        lines.insert(0, title)
        title = next(short for short in _shorter(title, len(_CUT)) if _title_fits(service, short))
    for short_title, short_lines in _versions(title, lines):
        message = format_message(service, short_title, "\n".join(short_lines))
        if _fits(service, **message):
            break
    return message


def _versions(title: str, lines: list[str]) -> Iterator[tuple[str, list[str]]]:
    """Yield the message, and then ever shorter versions of it."""
    yield title, lines
    link = [line for line in lines if _REFERENCE.fullmatch(line)][-1:]
    text = [line for line in lines if line not in link]
    for width in _widths(max(map(len, [title, *text])), _MIN_WIDTH):
        yield _shorten(title, width), [*(_shorten(line, width) for line in text), *link]
    title, text = _shorten(title, _MIN_WIDTH), [_shorten(line, _MIN_WIDTH) for line in text]
    for kept in range(len(text) - 1, 0, -1):
        yield title, [*text[:kept], *link]
    for line in _shorter(text[0], _MIN_LAST_WIDTH) if text else ():
        yield title, [line, *link]
    for short in (title, *_shorter(title, 2 * _MIN_LAST_WIDTH)) if link else ():
        yield short, link
    # Apprise needs a body, so the title takes its place.
    for short in (title, *_shorter(title, len(_CUT))):
        yield "", [short]


def _widths(start: int, least: int) -> Iterator[int]:
    while start > least:
        start = max(start * 9 // 10, least)
        yield start


def _shorter(line: str, least: int) -> Iterator[str]:
    return (_shorten(line, width) for width in _widths(len(line), least))


def _shorten(line: str, width: int) -> str:
    """Cut a line to `width` characters. Keep a short last sentence, because warnings come last."""
    if len(line) <= width:
        return line
    last = line.rpartition(". ")[2]
    tail = f" {last}" if len(last) < width // 2 else ""
    head = line[: width - len(_CUT) - len(tail)]
    if head.count("`") % 2:
        # A truncated command could do something different from the full command.
        head = head.rpartition("`")[0]
    elif len(words := head.rpartition(" ")[0]) > len(head) // 2 and not words.count("`") % 2:
        head = words
    return f"{head.rstrip()}{_CUT}{tail}"


def _size(service: Any, text: str) -> int:
    if service.maxlen_in_bytes or plugin_name(service) in _COUNT_BYTES:
        return len(text.encode(errors="replace"))
    return len(text.encode("utf-16-le", errors="replace")) // 2


def _title_fits(service: Any, title: str) -> bool:
    """A service without titles has no limit for them. The title is then part of the body."""
    return not 0 < service.title_maxlen < _size(service, format_message(service, title, "")["title"])


def _fits(service: Any, title: str, body: str, body_format: Any) -> bool:
    text = service.dialect_convert(f"{title}\n{body}" if title else body, body_format)
    size = _size(service, text) + _TITLE_MARKUP[body_format] * bool(title)
    lines = body.count("\n") + 1 + bool(title and service.title_maxlen <= 0)
    if 0 < service.body_max_line_count < lines:
        return False
    return not 0 < service.body_maxlen < size
