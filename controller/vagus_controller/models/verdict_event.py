"""The stored form of a changed verdict: an event whose text is "STATE: REASON".

STATE is a code. Events have no field for it, so programs that read the API and the timeline both take it from the text.
"""

from __future__ import annotations

from typing import Final

_SEPARATOR: Final = ": "


def encode(state: str, reason: str) -> str:
    return f"{state}{_SEPARATOR}{reason}"


def decode(text: str) -> tuple[str, str]:
    """Return the state code and the reason. Check the code against the known states, because `text` may have none."""
    state, _, reason = text.partition(_SEPARATOR)
    return state, reason
