"""The unit in which the past is recorded."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from vagus_protocol.severity import Severity

# The state of a time in which vagus could not see the subject.
UNSEEN: Final = "unseen"


class Span(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A subject was in a state from one Unix time to another, for a reason. Once it has an `end`, it never changes."""

    subject: str
    state: str
    start: float
    end: float | None = None
    reason: str = ""
    # For an incident: its highest severity in this time, what vagus had done, and who had acknowledged it.
    severity: Severity = Severity.OK
    did: str = ""
    acknowledged_by: str = ""
