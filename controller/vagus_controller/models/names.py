"""Normalises the names that users type.

Case and spacing do not matter in the name of a site or node. A pair may be written as "a--b", "b ↔ a" or "a b".
"""

from __future__ import annotations

import re
import unicodedata
from functools import lru_cache
from typing import Final

# Matches the separator in a pair's name. Node names never contain spaces, commas, arrows or double hyphens.
_PAIR_SEPARATOR: Final = re.compile(r"\s*(?:-{2,}>?|<-+>?|->|=>|[↔⇄⇆⟷→–—,+&]|\s-\s|\s)\s*")
# Replaces typographic dashes and apostrophes with ASCII, and removes invisible characters from pasted text.
_TO_ASCII: Final = str.maketrans(
    "\u2010\u2012\u2013\u2014\u2212\u2019", "-----'", "\u00ad\u200b\u200e\u200f\u2060\ufeff"
)


def fold(text: str) -> str:
    """Return `text` in lower case, with ASCII dashes and single spaces."""
    return " ".join(unicodedata.normalize("NFKC", text).casefold().translate(_TO_ASCII).split())


@lru_cache(maxsize=4096)
def name_key(name: str) -> str:
    """Return a comparison key that is the same for all spellings of a site or node name."""
    return fold(name).replace(" ", "")


def same_name(first: str, second: str) -> bool:
    return name_key(first) == name_key(second)


def parse_pair(text: str) -> tuple[str, str] | None:
    """Parse a pair into its two node names in sorted order, or return None if the text is not two names."""
    parts = _PAIR_SEPARATOR.split(text.strip())
    return (min(parts), max(parts)) if len(parts) == 2 and all(parts) else None


def normalize_subject(text: str) -> str:
    """Normalise a pair or link to "a--b" or "a--b/path", as history stores it. Other text is returned unchanged."""
    name, slash, path = text.partition("/")
    pair = parse_pair(name)
    return "--".join(pair) + slash + path if pair is not None else text
