"""The manual's pages as a person works through them: which commands, on which machine, with what replaced."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

DOCS: Final = Path(__file__).parents[2] / "docs"
# A block of commands has no language; settings and output name theirs.
_BLOCK: Final = re.compile(r"(?<=\n\n)```\n(.*?)^```$", re.MULTILINE | re.DOTALL)


class Step(NamedTuple):
    """A block of commands. `where` is what the text before it says."""

    where: str
    commands: str


def sections(page: str) -> dict[str, str]:
    """The text of each section that has commands, by its title."""
    parts = re.split(r"^##+ (.*)\n", (DOCS / page).read_text(), flags=re.MULTILINE)
    return {title: text for title, text in zip(parts[1::2], parts[2::2], strict=True) if _BLOCK.search(text)}


def steps(page: str, title: str, places: Sequence[str]) -> list[Step]:
    """The steps of a section, each with the last of `places` that the text since the step before it names."""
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
    """All of it at once, so that two names can change places."""
    return re.sub("|".join(map(re.escape, what)), lambda match: what[match[0]], text) if what else text
