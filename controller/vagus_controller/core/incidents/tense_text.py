"""Puts the title and the summary of an incident that has ended into the past tense.

Each fault is worded once, in the present tense. A title with a new verb needs a new entry here.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

_REGULAR: Final = ("answer", "belong", "block", "need", "reorder", "slow", "stall", "stay")
# A phrase has a second word where the verb alone could also be a noun or an infinitive.
_PAST: Final = {f"{verb}s": f"{verb}ed" for verb in _REGULAR} | {
    "is": "was",
    "are": "were",
    "has": "had",
    "have": "had",
    "has lost": "lost",
    "does": "did",
    "do not": "did not",
    "can": "could",
    "cannot": "could not",
    "will": "would",
    "may be": "may have been",
    "may have": "may have",
    "must be renewed now": "had to be renewed",
    "bypasses": "bypassed",
    "carries": "carried",
    "drops": "dropped",
    "expires": "was due to expire",
    "goes": "went",
    "keeps": "kept",
    "nodes keep": "nodes kept",
    "lookups fail": "lookups failed",
    "lose packets": "lost packets",
    "loses": "lost",
    "members use": "members used",
    "refuses": "refused",
    "runs": "ran",
    "share a": "shared a",
    "still routes": "still routed",
    "takes": "took",
    "tasks wait": "tasks waited",
}


def in_the_past(text: str, names: Iterable[str] = ()) -> str:
    """Return `text` with its verbs in the past tense. The owner's own `names`, such as "door is shut", stay."""
    words = _PAST | {name: name for name in names if name in text}
    pattern = "|".join(map(re.escape, sorted(filter(None, words), key=len, reverse=True)))
    return re.sub(rf"(?<![\w/@.-])(?:{pattern})(?![\w/@-]|\.\w)", lambda found: words[found[0]], text)
