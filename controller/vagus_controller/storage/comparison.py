"""Decides whether a file that differs from its second copy is damaged, or was changed on purpose. Does no I/O.

A copy must never undo a deliberate change, such as the removal of a user. It therefore counts only with evidence that
the file should still have the copy's content.
"""

from __future__ import annotations

import re
from enum import Enum, auto
from itertools import islice
from typing import Final

# Bytes that nobody types. A flash card returns 0x00 or 0xff for a block that it has lost.
_NOT_TEXT: Final = re.compile(rb"[\x00-\x08\xff]")
# The version and the field names of a document. A field with a damaged name is ignored, even one that revokes a line.
_STRUCTURE: Final = re.compile(rb'"v": ?\d+|"\w+":')
# A hash or a random token: a long word that is hexadecimal, or changes its case several times.
_WORD: Final = re.compile(rb"[\w+/=$-]{32,}")
_RANDOM: Final = re.compile(rb"[0-9a-f]{32}|(?:[a-z][^A-Z]*+[A-Z][^a-z]*+){4}")


class FileHistory(Enum):
    """What has happened to a file since its copy was made, according to the file system."""

    UNTOUCHED = auto()
    # The inode is the same, but its time is not. An editor, `cp` or a repair of the file system can cause this.
    MODIFIED = auto()
    # Another file has taken its name. Every release of vagus writes this way.
    REPLACED = auto()


def is_damaged_form(data: bytes, copy: bytes, history: FileHistory, *, is_valid: bool, is_editable: bool) -> bool:
    """Return whether `data`, which differs from `copy`, is that same content after damage.

    `is_valid` says whether `data` can be parsed. `is_editable` is true for a file that an owner may change by hand.
    """
    if history is FileHistory.UNTOUCHED:
        return True
    if _changed_byte(data, copy) is not None:
        if not is_valid:
            return True
        return not (is_editable and history is FileHistory.REPLACED) and _is_unlikely_edit(data, copy)
    if history is FileHistory.REPLACED:
        return False
    if len(data) == len(copy):
        return not is_valid and _NOT_TEXT.search(data) is not None
    # An owner may empty a file to withdraw its secret.
    return copy.startswith(data) and data != copy.rstrip() and bool(data or not is_editable)


def differs_by_one_bit(data: bytes, copy: bytes) -> bool:
    at = _changed_byte(data, copy)
    return at is not None and (data[at] ^ copy[at]).bit_count() == 1


def _changed_byte(data: bytes, copy: bytes) -> int | None:
    """Return the position of the only byte that differs, or None if there is any other difference."""
    if len(data) != len(copy):
        return None
    positions = list(islice((at for at, byte in enumerate(data) if byte != copy[at]), 2))
    return positions[0] if len(positions) == 1 else None


def _is_unlikely_edit(data: bytes, copy: bytes) -> bool:
    """Return whether a change of one byte is in a part of the file that nobody edits."""
    if _STRUCTURE.findall(data) != _STRUCTURE.findall(copy):
        return True
    secrets = (word for word in _WORD.finditer(copy) if _RANDOM.search(word[0]))
    return differs_by_one_bit(data, copy) and any(data[word.start() : word.end()] != word[0] for word in secrets)
