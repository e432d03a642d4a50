"""Checks the labels and sites that owners type, and derives a node's name from its label. Does no I/O."""

from __future__ import annotations

import itertools
import re
import unicodedata
from collections.abc import Callable, Iterable, Mapping
from typing import Final

from vagus_controller.models.names import fold, same_name
from vagus_controller.models.phrases import printable
from vagus_controller.models.records import Refused

MAX_LENGTH: Final = 64
# Characters of a derived name, without its number. A node's name may have 63.
_MAX_STEM: Final = 50
# Latin letters that Unicode does not split into a plain letter and an accent, and apostrophes.
_PLAIN: Final = str.maketrans(
    {"æ": "ae", "œ": "oe", "ø": "o", "ł": "l", "đ": "d", "ð": "d", "þ": "th", "\u0131": "i", "'": ""}
)
# Keyboards and clipboards add these marks to right-to-left text. The two marks that reverse letters are not among them.
_DIRECTION_MARKS: Final = re.compile(r"[\u061c\u200e\u200f\u202a-\u202c\u2066-\u2069]")


def clean_text(field: str, typed: str) -> str:
    """Return a label or site with single spaces, and without direction marks. Raises `Refused`."""
    typed = _DIRECTION_MARKS.sub("", typed)
    if printable(typed) != typed:
        raise Refused(f"the {field} has a line break or a control character: type it as one line of plain text")
    if "`" in typed:
        raise Refused(f"the {field} has a backtick, which marks commands in vagus' advice: use an apostrophe instead")
    text = " ".join(unicodedata.normalize("NFC", typed).split())
    if len(text) > MAX_LENGTH:
        raise Refused(f"the {field} has {len(text)} characters: shorten it to {MAX_LENGTH}")
    if text and not any(unicodedata.category(char)[0] in "LNS" for char in text):
        raise Refused(f"the {field} needs at least one letter, digit or symbol")
    return text


def spelled_like(site: str, known: Iterable[str]) -> str:
    """Return the spelling that other nodes use for the site, because incidents group sites by their exact name."""
    same = sorted(each for each in known if same_name(each, site))
    return same[0] if same and site not in same else site


def holder_of(label: str, labels: Mapping[str, str]) -> str:
    """Return the node that a reader would take `label` for, or "". `labels` has every node, with "" for no label."""
    return next((node for node, own in labels.items() if label == node or fold(label) == fold(own or node)), "")


def derive_name(label: str, is_taken: Callable[[str], bool]) -> str:
    """Return a free name: "front-door" for "Front door", and "node-1" for a label without Latin letters."""
    letters = unicodedata.normalize("NFKD", fold(label)).translate(_PLAIN)
    plain = "".join(char for char in letters if not unicodedata.combining(char))
    stem = re.sub("[^a-z0-9]+", "-", plain)[:_MAX_STEM].strip("-")
    if not re.search("[a-z]", stem):
        stem = f"node-{stem}" if stem else ""
    numbered = (f"{stem or 'node'}-{number}" for number in itertools.count(2 if stem else 1))
    return next(name for name in itertools.chain([stem], numbered) if name and not is_taken(name))
