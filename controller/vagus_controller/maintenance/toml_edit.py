"""Sets keys in a TOML text, and leaves the rest, comments included, as its owner wrote it."""

from __future__ import annotations

import json
import re
import tomllib
from collections.abc import Iterator, Mapping

from vagus_controller.records import Refused

_HEADER = re.compile(r"\s*\[")


def edited(text: str, table: str, values: Mapping[str, object]) -> str:
    """`table`: "" for the top level. A value of None removes its key. Raises Refused."""
    for key, value in values.items():
        wanted = tomllib.loads(text)
        if value is None and key not in (wanted.get(table, {}) if table else wanted):
            continue
        target = wanted.setdefault(table, {}) if table else wanted
        # A JSON string, number or list is a TOML one.
        literal = json.dumps(value, ensure_ascii=False)
        target.pop(key, None)
        target |= {} if value is None else {key: json.loads(literal)}
        line = "" if value is None else f"{key} = {literal}\n"
        found = next((each for each in _candidates(text, table, key, line) if _parsed(each) == wanted), None)
        if found is None:
            raise Refused(f"cannot set {key} in the settings file: write its table as [{table}], with one key a line")
        text = found
    return text


def _candidates(text: str, table: str, key: str, line: str) -> Iterator[str]:
    """Edits that may be the right one; the parser decides."""
    lines = [f"{each}\n" for each in text.removesuffix("\n").split("\n")]
    header = re.compile(rf"\s*\[\s*{re.escape(table)}\s*\]")
    starts = [number + 1 for number, each in enumerate(lines) if header.match(each)] if table else [0]
    if not starts:
        yield "".join((*lines, f"\n[{table}]\n", line))
    for start in starts:
        end = next((number for number in range(start, len(lines)) if _HEADER.match(lines[number])), len(lines))
        for first in range(start, end):
            if re.match(rf"\s*{re.escape(key)}\s*=", lines[first]):
                # A list may span lines.
                yield from ("".join((*lines[:first], line, *lines[last:])) for last in range(first + 1, end + 1))
        while end > start and lines[end - 1].strip()[:1] in ("", "#"):
            end -= 1
        yield "".join((*lines[:end], line, *lines[end:]))


def _parsed(text: str) -> object:
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError:
        return None
