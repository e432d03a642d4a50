"""Finds the present name of a service check from its ID.

A fault's subject is "check:ID", so a rename keeps the incident. An ID is the check's first name, followed by a tag if
another check has had that name before. Texts and the owner's rules use the present name. A process serves one fleet, so
the names are a setting of the process, like the labels of nodes.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

CHECK_PREFIX: Final = "check:"
_TAG: Final = re.compile(r"~(?:[0-9a-f]{8}|file)$")

_names: Mapping[str, str] = {}


def use_check_names(names: Mapping[str, str]) -> None:
    global _names
    _names = names


def check_name(check_id: str) -> str:
    return _names.get(check_id) or _TAG.sub("", check_id)


def file_check_id(name: str) -> str:
    """Return the ID of a check from agent.toml. Its name may be the ID of a check that has been renamed."""
    return name if check_name(name) == name else f"{name}~file"


def named(subject: str) -> str:
    """Return a fault's subject with a check's name in place of its ID."""
    if not subject.startswith(CHECK_PREFIX):
        return subject
    return CHECK_PREFIX + check_name(subject.removeprefix(CHECK_PREFIX))


def is_checked_by(workload: str, check: str) -> bool:
    """Return whether a check is named after a workload: "Home Assistant" matches the container home-assistant-1."""
    name = "[^a-z0-9]*".join(re.findall("[a-z0-9]+", check.removeprefix(CHECK_PREFIX).lower()))
    return bool(name) and re.search(rf"(?<![a-z0-9]){name}(?![a-z0-9])", workload.partition(":")[2].lower()) is not None
