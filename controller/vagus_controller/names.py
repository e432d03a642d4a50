"""Names as people type them: sites and nodes in any case and spacing, pairs as "a--b", "b ↔ a" or "a b"."""

from __future__ import annotations

import re
import unicodedata
from functools import lru_cache
from typing import Final

# No name has a space, a comma, an arrow or two hyphens in it.
_BETWEEN: Final = re.compile(r"\s*(?:-{2,}>?|<-+>?|->|=>|[↔⇄⇆⟷→–—,+&]|\s-\s|\s)\s*")
# Dashes and apostrophes that editors and phones put in, and invisible characters that come with pasted text.
_PLAIN: Final = str.maketrans("\u2010\u2012\u2013\u2014\u2212\u2019", "-----'", "\u00ad\u200b\u200e\u200f\u2060\ufeff")


def folded(text: str) -> str:
    """In lower case, with plain dashes and single spaces."""
    return " ".join(unicodedata.normalize("NFKC", text).casefold().translate(_PLAIN).split())


@lru_cache(maxsize=4096)
def name_key(name: str) -> str:
    """Equal for all spellings of one site or node."""
    return folded(name).replace(" ", "")


def same_name(one: str, other: str) -> bool:
    return name_key(one) == name_key(other)


def pair_of(words: str) -> tuple[str, str] | None:
    """The two names, in the order in which a pair has them; None when they are not two."""
    parts = _BETWEEN.split(words.strip())
    return (min(parts), max(parts)) if len(parts) == 2 and all(parts) else None


def subject_of(words: str) -> str:
    """A subject as history has it: "a--b" or "a--b/path" of a pair that was written otherwise, all else as it is."""
    name, slash, path = words.partition("/")
    pair = pair_of(name)
    return "--".join(pair) + slash + path if pair is not None else words
