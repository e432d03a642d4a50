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
    REPAIRED = "repaired-file"


class FileFault(NamedTuple):
    """`name` is relative to the state folder. `detail` gives the owner the path, the effect and the remedy."""

    name: str
    kind: FileFaultKind
    detail: str
