"""The faults of the controller's state files."""

from __future__ import annotations

from enum import StrEnum
from typing import Final, NamedTuple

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
    # These two are about an API token in the accounts file. The fault's name is the token's ID.
    ENDED_TOKEN = "ended-token"
    ENDING_TOKEN = "ending-token"

    @property
    def is_usable(self) -> bool:
        """Whether the controller can work with the file as it is now."""
        return self not in (FileFaultKind.UNREADABLE, FileFaultKind.MISSING)


TOKEN_FAULTS: Final = (FileFaultKind.ENDED_TOKEN, FileFaultKind.ENDING_TOKEN)


class FileFault(NamedTuple):
    """`name` is relative to the state folder. `detail` gives the owner the path, the effect and the remedy."""

    name: str
    kind: FileFaultKind
    detail: str
