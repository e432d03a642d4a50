"""Writes commented TOML for users to edit, and changes single keys while preserving the rest of a file."""

from __future__ import annotations

import json
import re
import tomllib
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any, Final

from vagus_install.machine import InstallError

_HEADER: Final = re.compile(r"\s*\[")


def dumps(tables: Mapping[str, Any], comments: Mapping[str, str] | None = None, prefix: str = "") -> str:
    """Format `tables` as TOML. `comments` maps a table's name to the comment placed above it."""
    keys, subtables = "", ""
    for key, value in tables.items():
        name, is_list = prefix + key, isinstance(value, list) and any(isinstance(item, Mapping) for item in value)
        if not is_list and not isinstance(value, Mapping):
            keys += format_line(key, value)
            continue
        comment = f"# {comments[name]}\n" if comments and name in comments else ""
        for table in value if is_list else [value]:
            subtables += f"\n{comment}{f'[[{name}]]' if is_list else f'[{name}]'}\n{dumps(table, comments, f'{name}.')}"
    return keys + subtables


def format_line(key: str, value: object) -> str:
    """Format one `key = value` line, or "" for None. JSON values are also valid TOML, once DEL is escaped."""
    return "" if value is None else f"{key} = {json.dumps(value, ensure_ascii=False)}\n".replace("\x7f", "\\u007f")


def set_values(text: str, table: str, values: Mapping[str, object]) -> str:
    """Return `text` with `values` set in `table`, where "" means the top level.

    A value of None removes its key. Raises InstallError.
    """
    for key, value in values.items():
        wanted = tomllib.loads(text)
        if value is None and key not in (wanted.get(table, {}) if table else wanted):
            continue
        target = wanted.setdefault(table, {}) if table else wanted
        target.pop(key, None)
        target |= tomllib.loads(format_line(key, value))
        if (updated := with_value(text, table, key, value, wanted)) is None:
            raise InstallError(
                f"cannot set {key} in the settings file: write its table as [{table}], with one key a line"
            )
        text = updated
    return text


def with_value(text: str, table: str, key: str, value: object, wanted: Mapping[str, Any]) -> str | None:
    """Return `text` with `key` set to `value`, or None if that cannot be done without changing other settings.

    `wanted` is the parsed document that the result must equal. The function tries several ways to edit the text, and
    returns the first result that equals `wanted` when parsed.
    """
    edits = [(table, key, format_line(key, value))]
    if isinstance(values := wanted.get(table), dict):
        # The table may be written with dotted keys, or inline. An inline table is replaced with dotted keys.
        edits.append(("", f"{table}.{key}", format_line(f"{table}.{key}", value)))
        with suppress(TypeError):  # JSON has no dates and times.
            edits.append(("", table, "".join(format_line(f"{table}.{name}", each) for name, each in values.items())))
    candidates = (candidate for edit in edits for candidate in _candidates(text, *edit))
    return next((candidate for candidate in candidates if _try_parse(candidate) == wanted), None)


def _candidates(text: str, table: str, key: str, new: str) -> Iterator[str]:
    lines = [f"{row}\n" for row in text.removesuffix("\n").split("\n")]
    header = re.compile(rf"\s*\[+\s*{_key_pattern(table)}\s*\]")
    starts = [number + 1 for number, row in enumerate(lines) if header.match(row)] if table else [0]
    if not starts:
        yield "".join((*lines, f"\n[{table}]\n", new))
    for start in starts:
        end = next((number for number in range(start, len(lines)) if _HEADER.match(lines[number])), len(lines))
        for first in range(start, end):
            if re.match(rf"\s*{_key_pattern(key)}\s*=", lines[first]):
                # The old value may be a list that spans several lines, so try every possible last line.
                for last in range(first + 1, end + 1):
                    comment = _trailing_comment("".join(lines[first:last]))
                    yield "".join((*lines[:first], new.replace("\n", f"{comment}\n", 1), *lines[last:]))
        while end > start and lines[end - 1].strip()[:1] in ("", "#"):
            end -= 1
        yield "".join((*lines[:end], new, *lines[end:]))


def _key_pattern(key: str) -> str:
    return r"\s*\.\s*".join(f"[\"']?{re.escape(part)}[\"']?" for part in key.split("."))


def _trailing_comment(entry: str) -> str:
    """Return the comment after a `key = value` entry. It starts at the first # that follows a complete value."""
    starts = (mark.start() for mark in re.finditer("[ \t]*#", entry))
    return next((entry[start:].partition("\n")[0] for start in starts if _try_parse(entry[:start])), "")


def _try_parse(text: str) -> object:
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError:
        return None
