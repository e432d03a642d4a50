"""The latest results of delivering to one URL."""

from __future__ import annotations

import hashlib
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

# Hex digits of a URL's hash. They are enough to notice another URL, and too few to reveal the secret in the URL.
_TAG_LENGTH: Final = 4


class DeliveryRecord(Struct, frozen=True, kw_only=True):
    """`url_tag` identifies the URL, or is "" if it is unknown. `failure` is "" unless the latest attempt failed."""

    url_tag: str = ""
    sent: int = 0
    sent_at: float | None = None
    failed_at: float | None = None
    failure: str = ""

    def for_url(self, url: str) -> DeliveryRecord:
        """Return the record that applies to `url`. The results of another URL say nothing about this one."""
        tag = hashlib.sha256(url.encode(errors="replace")).hexdigest()[:_TAG_LENGTH]
        return replace(self if self.url_tag in ("", tag) else DeliveryRecord(), url_tag=tag)

    def after(self, failure: str, at: float) -> DeliveryRecord:
        """Return the record after an attempt at the Unix time `at`. `failure` is "" if the attempt succeeded."""
        if failure:
            return replace(self, failure=failure, failed_at=at)
        return replace(self, failure="", sent=self.sent + 1, sent_at=at)
