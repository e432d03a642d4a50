"""The facts about an incident that notifications and timelines are made from."""

from __future__ import annotations

from enum import Enum, auto
from typing import Literal, NamedTuple

from msgspec import Struct

from vagus_controller.core.detect.verdict import Facts
from vagus_controller.records import IncidentView

What = Literal["began", "worse", "back", "update", "lasts", "over", "summary"]


class Fault(Struct, frozen=True, gc=False):
    """A trouble that lasts. `grade`: that of `Trouble`, with its problems; `lingers`: see there. `in_use`: a link that
    traffic is routed over. `implied`: it goes without saying, like the links of a dead node. `began`: monotonic."""

    kind: str
    subject: str
    state: str
    grade: str
    lingers: bool
    is_cause: bool
    in_use: bool
    implied: bool
    began: float
    facts: Facts


class IncidentReport(IncidentView, frozen=True, kw_only=True):
    """`faults`: all that last, by "kind:subject"; a view lists only the first troubles. `harmless`: a load spike that
    has affected neither etcd nor a link."""

    faults: dict[str, Fault]
    harmless: bool

    def view(self) -> IncidentView:
        """What is stored and shown."""
        return IncidentView(**{name: getattr(self, name) for name in IncidentView.__struct_fields__})


class Response(NamedTuple):
    """What vagus did about an incident, in numbers of pairs. `moved`: by the path that they use now."""

    moved: dict[str, int]
    on_trial: int
    back: int
    stuck: int
    awaiting_approval: int


class Ending(Enum):
    """Why a trouble ends without a good verdict."""

    DRILL_PASSED = auto()
    UNSTUCK = auto()
    UNCONFIGURED = auto()


class Event(Enum):
    """What happens to an incident itself."""

    GREW = auto()
    RETURNED = auto()
    OVER = auto()
    EXPLAINED = auto()
    MERGED = auto()
    RELEASED = auto()
    ACKNOWLEDGED = auto()
    RESOLVED = auto()
