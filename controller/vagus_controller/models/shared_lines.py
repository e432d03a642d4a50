"""The API's types for shared join lines. One such line adds many machines as monitored nodes."""

from __future__ import annotations

from enum import StrEnum
from typing import Final, Protocol

from vagus_controller.models.records import View

DEFAULT_COUNT: Final = 10
# The number of monitored nodes that one fleet is known to hold.
MAX_COUNT: Final = 500
DEFAULT_DAYS: Final = 7
MAX_DAYS: Final = 365
DAY_S: Final = 86_400.0


class SharedLineState(StrEnum):
    VALID = "valid"
    USED_UP = "used-up"
    EXPIRED = "expired"
    REVOKED = "revoked"
    KEYS_CHANGED = "keys-changed"


class SharedLineView(View, frozen=True, kw_only=True):
    """A join line for up to `count` machines. `created_at` and `ends_at` are Unix timestamps.

    `nodes` names the machines that have used the line, including any that were removed later.
    """

    id: str
    state: SharedLineState
    count: int
    nodes: tuple[str, ...]
    site: str
    who: str
    created_at: float
    ends_at: float


class CreatedLineView(View, frozen=True, kw_only=True):
    """A new shared join line. `line` is the command to run on each machine, and is shown only once."""

    id: str
    line: str
    count: int
    ends_in_s: float


class SharedEnrolment(Protocol):
    """The interface for managing shared join lines. Methods raise `Refused`, or KeyError for an unknown ID."""

    def lines(self) -> tuple[SharedLineView, ...]: ...
    def create(self, count: int, lifetime_s: float, site: str, *, who: str) -> CreatedLineView: ...
    def revoke(self, line_id: str, *, who: str) -> None: ...
