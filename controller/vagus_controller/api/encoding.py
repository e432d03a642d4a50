"""Checks that a request is valid UTF-8. Both the API and the join site do so before any route sees the request."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import unquote_to_bytes

# The header of a part of a multipart form, if it names a character set other than UTF-8.
_OTHER_CHARSET: Final = re.compile(rb'(?im)^content-type:.*charset\s*=(?!\s*"?utf-?8"?\s*(;|$))')
_FORM_TYPE: Final = b"application/x-www-form-urlencoded"


def encoding_error(scope: Mapping[str, Any], body: bytes) -> str:
    """Return why the URL or the body of an ASGI request is not valid UTF-8, and the remedy. Return "" if both are."""
    # The decoders would accept a byte order mark or UTF-16 as UTF-8, and then report a confusing syntax error.
    if json.detect_encoding(body) != "utf-8":
        return "the request body has a byte order mark or is not UTF-8: send it as UTF-8 without a mark"
    for place, data in (
        ("the URL's path", unquote_to_bytes(scope.get("raw_path") or b"")),
        ("the URL's query", unquote_to_bytes(scope["query_string"])),
        ("the request body", unquote_to_bytes(body) if _is_form(scope, body) else body),
    ):
        try:
            data.decode()
        except UnicodeDecodeError as error:
            return f"{place} is not valid UTF-8 at byte {error.start + 1}: encode it as UTF-8"
    if _OTHER_CHARSET.search(body):
        return "a part of the form names another character set: send it as UTF-8"
    return ""


def _is_form(scope: Mapping[str, Any], body: bytes) -> bool:
    # `curl -d` labels JSON as a form too, and the API accepts that.
    is_json = body.lstrip().startswith(b"{")
    return not is_json and dict(scope["headers"]).get(b"content-type", b"").lower().startswith(_FORM_TYPE)
