"""Extracts command blocks from the documentation, with the machine on which each must run."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

DOCS: Final = Path(__file__).parents[2] / "docs"
# Matches code blocks without a language tag, which hold commands. Settings and output blocks have a tag.
_BLOCK: Final = re.compile(r"(?<=\n\n)```\n(.*?)^```$", re.MULTILINE | re.DOTALL)


class DocStep(NamedTuple):
    """A block of commands from the documentation. `where` is the machine that the preceding text names."""

    where: str
    commands: str


def sections(page: str) -> dict[str, str]:
    """Return the text of each section of `page` that contains commands, by section title."""
    parts = re.split(r"^##+ (.*)\n", (DOCS / page).read_text(), flags=re.MULTILINE)
    return {title: text for title, text in zip(parts[1::2], parts[2::2], strict=True) if _BLOCK.search(text)}


def steps(page: str, title: str, locations: Sequence[str]) -> list[DocStep]:
    """Return the command blocks of a documentation section, each with the machine to run it on.

    That machine is whichever of `locations` is mentioned last in the text before the block.
    """
    text = sections(page)[title]
    result, start = [], 0
    for block in _BLOCK.finditer(text):
        before = " ".join(text[start : block.start()].lower().split())
        named = [location for location in locations if location in before]
        assert named, f"{page}, {title}: the text does not name the machine for these commands:\n{block[1]}"
        result.append(DocStep(max(named, key=before.rindex), block[1]))
        start = block.end()
    return result


def replace_all(text: str, replacements: Mapping[str, str]) -> str:
    """Apply all replacements in a single pass, so that two names can be swapped."""
    return (
        re.sub("|".join(map(re.escape, replacements)), lambda match: replacements[match[0]], text)
        if replacements
        else text
    )
