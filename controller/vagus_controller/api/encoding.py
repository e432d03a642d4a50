"""Checks that a request is valid UTF-8. Both the API and the join site do so before any route sees the request."""

from __future__ import annotations

import codecs
import re
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import unquote_to_bytes

_STRAY_PERCENT: Final = re.compile(rb"%(?![0-9A-Fa-f]{2})")
# The header of a part of a multipart form, if it names a character set other than UTF-8.
_OTHER_CHARSET: Final = re.compile(rb'(?im)^content-type:.*charset\s*=(?!\s*"?utf-?8"?\s*(;|$))')
_FORM_TYPE: Final = b"application/x-www-form-urlencoded"


def encoding_error(scope: Mapping[str, Any], body: bytes) -> str:
    """Return why the URL or the body of an ASGI request is not valid UTF-8, and the remedy. Return "" if both are."""
    for place, encoded in (("path", scope.get("raw_path") or b""), ("query", scope["query_string"])):
        if _STRAY_PERCENT.search(encoded):
            return f"the URL's {place} has a % without two hex digits: write a percent sign as %25"
        if not _is_percent_encoded_utf8(encoded):
            return f"the URL's {place} is not valid UTF-8: percent-encode its characters as UTF-8"
    if body.startswith(codecs.BOM_UTF8):
        return "the request body starts with a byte order mark: send it as UTF-8 without one"
    # JSON and forms never contain a zero byte, whereas UTF-16 has one in each ASCII character.
    if b"\0" in body:
        return "the request body is not UTF-8 text, and may be UTF-16: send it as UTF-8"
    try:
        body.decode()
    except UnicodeDecodeError as error:
        return f"the request body is not valid UTF-8 at byte {error.start + 1}: send it as UTF-8"
    if _is_form(scope, body) and not _is_percent_encoded_utf8(body):
        return "the form is not valid UTF-8: percent-encode its characters as UTF-8"
    if _OTHER_CHARSET.search(body):
        return "a part of the form names another character set: send it as UTF-8"
    return ""


def _is_form(scope: Mapping[str, Any], body: bytes) -> bool:
    # `curl -d` labels JSON as a form too, and the API accepts that.
    is_json = body.lstrip().startswith(b"{")
    return not is_json and dict(scope["headers"]).get(b"content-type", b"").lower().startswith(_FORM_TYPE)


def _is_percent_encoded_utf8(encoded: bytes) -> bool:
    try:
        unquote_to_bytes(encoded).decode()
    except UnicodeDecodeError:
        return False
    return True
