"""How well vagus sees a node. `Fleet.sight` decides that for all parts of the controller."""

from __future__ import annotations

from enum import Enum, auto


class Sight(Enum):
    # The node's latest report is on time.
    FRESH = auto()
    # The next report is overdue, but a few lost messages would explain that.
    LATE = auto()
    # The latest report has expired.
    SILENT = auto()
    # The agent has said goodbye, which ends its latest report at once.
    STOPPED = auto()
    # The node has not reported to this controller process.
    UNHEARD = auto()

    @property
    def has_evidence(self) -> bool:
        """Whether the node's latest report still says something about the present."""
        return self is Sight.FRESH or self is Sight.LATE
