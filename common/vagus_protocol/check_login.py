"""The rules for the headers with which a check logs in, and their encryption for the node that runs the check."""

from __future__ import annotations

import base64
import hashlib
import hmac
import re
from collections.abc import Sequence
from typing import Final

# The `check_level` from which an agent can log in. An older one would run the check without its login.
LOGIN_LEVEL: Final = 2
# All orders of a node must fit into one message.
MAX_LENGTH: Final = 1000

_HEADER: Final = re.compile(r"([A-Za-z0-9!#$%&'*+.^_|~-]+):[ \t]*([!-~][ -~]*)")
# These headers would change how the request or the response is framed.
_RESERVED: Final = ("Connection", "Content-Length", "Expect", "Te", "Transfer-Encoding", "Upgrade")


def parse(lines: Sequence[str]) -> dict[str, str]:
    """Return the values by name. Raises ValueError, whose message never repeats a header."""
    if sum(map(len, lines)) + len(lines) > MAX_LENGTH:
        raise ValueError(f"The password and the headers together must not be longer than {MAX_LENGTH} characters")
    headers: dict[str, str] = {}
    for line in lines:
        if (match := _HEADER.fullmatch(line.strip())) is None:
            raise ValueError('A header must be one line of ASCII in the form "Name: value"')
        if (name := match[1].title()) in _RESERVED:
            raise ValueError(f"A check cannot set the header {name}. Remove it")
        if name in headers:
            raise ValueError("A header is given twice. A username and password count as the header Authorization")
        headers[name] = match[2]
    return headers


def encrypt(lines: Sequence[str], node_key: bytes, login_id: str) -> str:
    """The result must travel in a signed message. `login_id` must be new whenever the lines change."""
    return base64.b64encode(_with_key_stream("\n".join(lines).encode(), node_key, login_id)).decode()


def decrypt(text: str, node_key: bytes, login_id: str) -> dict[str, str]:
    """Raises ValueError if the text is for another key."""
    return parse(_with_key_stream(base64.b64decode(text), node_key, login_id).decode("ascii").split("\n"))


def _with_key_stream(data: bytes, node_key: bytes, login_id: str) -> bytes:
    """An agent has no library of ciphers, so SHAKE256 expands a key that is used for this one login."""
    key = hmac.digest(node_key, b"vagus/1/check-login\0" + login_id.encode(), "sha256")
    return bytes(a ^ b for a, b in zip(data, hashlib.shake_256(key).digest(len(data)), strict=True))
