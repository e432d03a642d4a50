"""Generates mosquitto's configuration, ACL and password file, for `vagus-controller provision` and Ansible."""

from __future__ import annotations

import base64
import hashlib
import hmac
import re
from collections.abc import Sequence
from importlib.resources import files
from typing import Final

# PBKDF2-SHA512 rounds for mosquitto's `$7$` password format. Few rounds are enough, because the passwords are generated
# with at least 144 random bits and cannot be guessed.
_ROUNDS: Final = 101
# File descriptors that mosquitto needs in addition to those of its client connections.
_SPARE_FILES: Final = 256


def settings(*, port: int = 8883, connections: int = 2000, hosts: Sequence[str] = ()) -> str:
    """Return mosquitto.conf. The broker listens on `hosts`, or else on all addresses."""

    def listeners(block: re.Match[str]) -> str:
        return "\n".join(f"listener {port} {host}".rstrip() + block[1] for host in hosts or ("",))

    text = re.sub(r"listener 8883(\n(?:.+\n)+)", listeners, _example("mosquitto.conf"))
    return text.replace("max_connections 2000", f"max_connections {connections}")


def unit(*, memory: str, connections: int) -> str:
    text = _patched_example("vagus-broker.service", "MemoryMax=256M", f"MemoryMax={memory}")
    return text.replace("LimitNOFILE=2256", f"LimitNOFILE={connections + _SPARE_FILES}")


def acl(fleet: str, *, controller: str = "controller", home_assistant: str = "") -> str:
    """Return the broker's ACL file.

    `home_assistant` is the prefix of Home Assistant's discovery topics. If it is empty, Home Assistant gets no access.
    """
    text = _patched_example("mosquitto.acl", "vagus/1/home/", f"vagus/1/{fleet}/")
    text = text.replace("user controller\n", f"user {controller}\n")
    if home_assistant:
        text = re.sub(r"^# (?=user |topic )", "", text, flags=re.MULTILINE)
        text = text.replace("homeassistant/#", f"{home_assistant}/#")
    return text


def password_line(user: str, password: str) -> str:
    """Return a line for mosquitto's password file. The salt is derived from the password, so output is repeatable."""
    salt = hmac.digest(password.encode(), b"vagus/1/salt\0" + user.encode(), hashlib.sha256)[:12]
    digest = hashlib.pbkdf2_hmac("sha512", password.encode(), salt, _ROUNDS)
    return f"{user}:$7${_ROUNDS}${base64.b64encode(salt).decode()}${base64.b64encode(digest).decode()}"


def _patched_example(example: str, old: str, new: str) -> str:
    return _example(example).replace(old, new)


def _example(name: str) -> str:
    return (files("vagus_controller") / "examples" / name).read_text()
