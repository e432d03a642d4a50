"""What a node may be called and where a controller may be, for every way of installing. Pure."""

from __future__ import annotations

import re
from collections.abc import Collection
from ipaddress import ip_address
from typing import Final

CONTROLLER: Final = "controller"
HOME_ASSISTANT: Final = "homeassistant"

# What ends in a number is no name (RFC 3696).
_HOST_NAME: Final = re.compile(r"(?=.{1,253}$)([A-Za-z0-9_-]+\.)*(?![0-9]+\.?$)[A-Za-z0-9_-]+\.?")


def is_reserved(node: str, users: Collection[str] = ()) -> bool:
    """A node's name is its user at the broker, so it must not be one with other rights."""
    return node in (CONTROLLER, HOME_ASSISTANT, *users)


def is_address(text: str) -> bool:
    try:
        ip_address(text)
    except ValueError:
        return False
    return "%" not in text


def is_host(text: str) -> bool:
    """Whether a certificate can be for it."""
    return is_address(text) or _HOST_NAME.fullmatch(text) is not None
