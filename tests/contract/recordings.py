"""Compares current data with recordings made by an earlier release."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any


def differences(known: Any, other: Any, where: str = "") -> Iterator[str]:
    """Describe each value of `known` that is missing or different in `other`. Extra fields are allowed."""
    if isinstance(known, dict) and isinstance(other, dict):
        if "rejected" in other and "rejected" not in known:
            yield f"{where or 'all of it'}: rejected: {other['rejected']}"
            return
        for name, value in known.items():
            if name in other:
                yield from differences(value, other[name], f"{where}.{name}")
            else:
                yield f"{where}.{name}: is not there any more"
    elif isinstance(known, list) and isinstance(other, list) and len(known) == len(other):
        for index, (one, two) in enumerate(zip(known, other, strict=True)):
            yield from differences(one, two, f"{where}[{index}]")
    elif known != other or type(known) is not type(other):
        yield f"{where}: {str(known)[:40]!r} is read as {str(other)[:40]!r}"
