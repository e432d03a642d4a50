"""Compares current data with recordings made by an earlier release."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any


def differences(expected: Any, actual: Any, path: str = "") -> Iterator[str]:
    """Describe each value of `expected` that is missing or different in `actual`. Extra fields are allowed."""
    if isinstance(expected, dict) and isinstance(actual, dict):
        if "rejected" in actual and "rejected" not in expected:
            yield f"{path or 'all of it'}: rejected: {actual['rejected']}"
            return
        for name, value in expected.items():
            if name in actual:
                yield from differences(value, actual[name], f"{path}.{name}")
            else:
                yield f"{path}.{name}: is not there any more"
    elif isinstance(expected, list) and isinstance(actual, list) and len(expected) == len(actual):
        for index, (expected_item, actual_item) in enumerate(zip(expected, actual, strict=True)):
            yield from differences(expected_item, actual_item, f"{path}[{index}]")
    elif expected != actual or type(expected) is not type(actual):
        yield f"{path}: {str(expected)[:40]!r} is read as {str(actual)[:40]!r}"
