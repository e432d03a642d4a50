"""Extracts command blocks from the documentation, with the machine on which each must run."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

DOCS: Final = Path(__file__).parents[2] / "docs"
# Matches code blocks without a language tag, which hold commands. Settings and output blocks have a tag.
_BLOCK: Final = re.compile(r"(?<=\n\n)```\n(.*?)^```$", re.MULTILINE | re.DOTALL)


class Step(NamedTuple):
    """A block of commands from the documentation. `where` is the machine that the preceding text names."""

    where: str
    commands: str


def sections(page: str) -> dict[str, str]:
    """Return the text of each section of `page` that contains commands, by section title."""
    parts = re.split(r"^##+ (.*)\n", (DOCS / page).read_text(), flags=re.MULTILINE)
    return {title: text for title, text in zip(parts[1::2], parts[2::2], strict=True) if _BLOCK.search(text)}


def steps(page: str, title: str, places: Sequence[str]) -> list[Step]:
    """Return a section's command blocks, each with the last of `places` that the text just before it mentions."""
    text = sections(page)[title]
    found, start = [], 0
    for block in _BLOCK.finditer(text):
        before = " ".join(text[start : block.start()].lower().split())
        named = [place for place in places if place in before]
        assert named, f"{page}, {title}: nothing says where this runs:\n{block[1]}"
        found.append(Step(max(named, key=before.rindex), block[1]))
        start = block.end()
    return found


def replaced(text: str, what: Mapping[str, str]) -> str:
    """Apply all replacements in a single pass, so that two names can be swapped."""
    return re.sub("|".join(map(re.escape, what)), lambda match: what[match[0]], text) if what else text
