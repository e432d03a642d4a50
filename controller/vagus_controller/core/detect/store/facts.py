"""The faults of the controller's state files."""

from __future__ import annotations

from enum import StrEnum
from typing import NamedTuple

from vagus_controller.core.detect.verdict import Facts


class StoreFacts(Facts, frozen=True, gc=False, kw_only=True):
    # The names of the files that have the fault in the verdict's state.
    files: tuple[str, ...] = ()


class FileFaultKind(StrEnum):
    """What is wrong with a file, the worst first."""

    UNREADABLE = "unreadable-file"
    MISSING = "missing-file"
    LOST_DATA = "lost-data"
    CHANGED = "changed-file"
    REPAIRED = "repaired-file"

    @property
    def is_usable(self) -> bool:
        """Whether the controller can work with the file as it is now."""
        return self not in (FileFaultKind.UNREADABLE, FileFaultKind.MISSING)


class FileFault(NamedTuple):
    """`name` is relative to the state folder. `detail` gives the owner the path, the effect and the remedy."""

    name: str
    kind: FileFaultKind
    detail: str
