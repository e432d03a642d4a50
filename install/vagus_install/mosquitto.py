"""The broker's own files, made from the examples: for `vagus-controller provision` and for the role vagus_broker."""

from __future__ import annotations

import base64
import hashlib
import hmac
import re
from importlib.resources import files
from typing import Final

# mosquitto's own `$7$` lines: PBKDF2 with SHA-512. Passwords here are 144 random bits or more: no guess is near.
_ROUNDS: Final = 101
# Files and sockets that mosquitto opens for itself.
_SPARE_FILES: Final = 256


def settings(*, port: int = 8883, connections: int = 2000) -> str:
    text = _changed("mosquitto.conf", "listener 8883", f"listener {port}")
    return text.replace("max_connections 2000", f"max_connections {connections}")


def unit(*, memory: str, connections: int) -> str:
    text = _changed("vagus-broker.service", "MemoryMax=256M", f"MemoryMax={memory}")
    return text.replace("LimitNOFILE=2256", f"LimitNOFILE={connections + _SPARE_FILES}")


def acl(fleet: str, *, controller: str = "controller", home_assistant: str = "") -> str:
    """`home_assistant`: the prefix of its discovery topics; empty: it has no user."""
    text = _changed("mosquitto.acl", "vagus/1/home/", f"vagus/1/{fleet}/")
    text = text.replace("user controller\n", f"user {controller}\n")
    if home_assistant:
        text = re.sub(r"^# (?=user |topic )", "", text, flags=re.MULTILINE)
        text = text.replace("homeassistant/#", f"{home_assistant}/#")
    return text


def password_line(user: str, password: str) -> str:
    """The salt follows from the password, so that the same secrets make the same file."""
    salt = hmac.digest(password.encode(), b"vagus/1/salt\0" + user.encode(), hashlib.sha256)[:12]
    digest = hashlib.pbkdf2_hmac("sha512", password.encode(), salt, _ROUNDS)
    return f"{user}:$7${_ROUNDS}${base64.b64encode(salt).decode()}${base64.b64encode(digest).decode()}"


def _changed(example: str, old: str, new: str) -> str:
    return (files("vagus_controller") / "examples" / example).read_text().replace(old, new)
