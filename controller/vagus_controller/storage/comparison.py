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
    differences = list(islice((a ^ b for a, b in zip(data, copy, strict=False) if a != b), 2))
    is_one_byte = len(data) == len(copy) and len(differences) == 1
    is_one_bit = is_one_byte and differences[0].bit_count() == 1
    if history is FileHistory.REPLACED:
        # No command changes so little of a file.
        return is_one_bit and not is_editable if is_valid else is_one_byte
    if is_one_byte:
        return is_one_bit or not (is_valid and is_editable)
    if len(data) == len(copy):
        return not is_valid and _NOT_TEXT.search(data) is not None
    # An owner may empty a file to withdraw its secret.
    return copy.startswith(data) and data != copy.rstrip() and bool(data or not is_editable)
