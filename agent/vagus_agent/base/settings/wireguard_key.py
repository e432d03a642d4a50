"""Validates WireGuard keys, which appear in the settings, the roster and key files."""

from __future__ import annotations

import re
from typing import Final

# Matches 32 bytes in canonical base64, as WireGuard prints its keys.
_KEY: Final = re.compile(r"[A-Za-z0-9+/]{42}[AEIMQUYcgkosw048]=")


def is_key(text: str) -> bool:
    """Return whether `text` is a WireGuard key."""
    return _KEY.fullmatch(text) is not None
