"""Defines `Finding`, the result of one check of `vagus-agent doctor`."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, Literal

from vagus_agent.links.obstacle import Obstacle

# The subjects of the notes about the machine's health.
FAULT: Final = "machine"
BLIND_SPOT: Final = "blind spot"
UNCHECKED: Final = "not checked"
# The codes of the machine's faults that can keep a program from starting, or from answering in time.
STOPS_PROGRAMS: Final = ("full-disk", "read-only-disk", "low-memory", "io-stall", "stolen-cpu")


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of one check. A `problem` makes the doctor exit with 1, while a `note` is only informational.

    `text` and `remedy` must make sense without `subject`. They start in lower case, so that a node's name keeps its
    case, and have no final full stop. Commands are in backticks. A remedy never refers to the doctor on another node,
    because that doctor might refer back.
    """

    state: Literal["ok", "problem", "note"]
    subject: str
    text: str
    remedy: str = ""
    # The obstacle's code, as listed in docs/reference/codes.md.
    code: str = ""
    # Complete sentences that support `text`.
    evidence: tuple[str, ...] = ()
    # True if another finding already covers this one. It is then printed only with --verbose.
    implied: bool = False
    # The codes of the machine's faults that can cause this finding, and whether this fault is bad enough to cause any.
    explained_by: tuple[str, ...] = ()
    is_cause: bool = False

    def to_json(self) -> dict[str, object]:
        fields = ("state", "subject", "text", "remedy", "code", "evidence", "implied")
        return {field: getattr(self, field) for field in fields}

    @classmethod
    def of(cls, state: Literal["problem", "note"], obstacle: Obstacle) -> Finding:
        return cls(state, obstacle.subject, obstacle.text, obstacle.remedy, obstacle.code)
