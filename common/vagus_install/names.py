"""Validates node names and controller addresses for all installation methods."""

from __future__ import annotations

import re
from collections.abc import Collection
from ipaddress import ip_address
from typing import Final

CONTROLLER: Final = "controller"
HOME_ASSISTANT: Final = "homeassistant"

# Matches a host name. Its last label must not be all digits (RFC 3696).
_HOST_NAME: Final = re.compile(r"(?=.{1,253}$)([A-Za-z0-9_-]+\.)*(?![0-9]+\.?$)[A-Za-z0-9_-]+\.?")


def is_reserved(node: str, users: Collection[str] = ()) -> bool:
    """Return whether a node name is reserved.

    A node's name is also its MQTT user name. A node therefore cannot have the name of a privileged MQTT user, such as
    the controller.
    """
    return node in (CONTROLLER, HOME_ASSISTANT, *users)


def is_address(text: str) -> bool:
    try:
        ip_address(text)
    except ValueError:
        return False
    return "%" not in text


def is_host(text: str) -> bool:
    """Return whether `text` is an IP address or host name that can go into a certificate."""
    return is_address(text) or _HOST_NAME.fullmatch(text) is not None
