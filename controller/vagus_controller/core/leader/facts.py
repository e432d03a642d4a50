"""Data types that record why a controller is the leader or a standby."""

from __future__ import annotations

from enum import Enum, auto
from typing import NamedTuple


class RoleCause(Enum):
    STARTING = auto()
    OTHER_LEADS = auto()
    OUTRANKED = auto()
    FENCED = auto()
    VACANT = auto()
    LEADER_SILENT = auto()
    COLLISION = auto()
    ORPHANED_EPOCH = auto()
    SHARED_EPOCH = auto()


class RoleReason(NamedTuple):
    """The reason for a controller's current role.

    `who` is the other controller or the node involved. `theirs` is the epoch (leadership term) that `who` reported.
    `ours` is this controller's epoch.
    """

    why: RoleCause
    who: str = ""
    theirs: int = 0
    ours: int = 0
