"""Puts the generated tables into the pages of the reference."""

from __future__ import annotations

import re
import tomllib
from pathlib import Path
from typing import Final

from reference_tables import codes, commands, metrics, settings
from reference_tables.table import require_same
from support.sources import REPOSITORY

REFERENCE: Final = REPOSITORY / "docs/reference"
_PLACE: Final = re.compile(r"(<!-- scripts/update-reference: (?P<name>\S+) -->\n).*?(?=<!-- end -->)", re.DOTALL)


def outdated_pages(folder: Path = REFERENCE) -> dict[Path, str]:
    """Return the new text of each page whose tables differ from the code."""
    meanings = tomllib.loads((folder / "meanings.toml").read_text(encoding="utf-8"))
    tables = settings.tables(meanings) | codes.tables(meanings["codes"]) | commands.tables() | metrics.tables()
    pages = {page: page.read_text(encoding="utf-8") for page in sorted(folder.glob("*.md"))}
    places = [match["name"] for text in pages.values() for match in _PLACE.finditer(text)]
    require_same("The set of table markers in docs/reference", places, tables)
    current = {
        page: _PLACE.sub(lambda match: f"{match[1]}\n{tables[match['name']]}\n", text) for page, text in pages.items()
    }
    return {page: text for page, text in current.items() if text != pages[page]}
