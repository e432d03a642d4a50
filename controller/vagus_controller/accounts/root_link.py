"""Signs the links with which root opens the page without a password or a provider.

A link's code is the time of its creation, signed with the token in `http.token_file`. It therefore needs no storage,
and gives nobody more than that token does. The token itself never reaches the browser.
"""

from __future__ import annotations

import hmac
from typing import Final

PATH: Final = "/login/root"
LIFETIME_S: Final = 600


def make_code(token: str, at: float) -> str:
    stamp = str(int(at * 1000))
    return f"{stamp}.{_sign(token, stamp)}"


def created_at(token: str, code: str) -> float | None:
    """Return the Unix time at which `code` was created, or None if it was not signed with `token`."""
    stamp, _, signature = code.partition(".")
    return int(stamp) / 1000 if code.isascii() and hmac.compare_digest(signature, _sign(token, stamp)) else None


def _sign(token: str, stamp: str) -> str:
    return hmac.new(token.encode(), f"sign-in {stamp}".encode(), "sha256").hexdigest()[:32]
