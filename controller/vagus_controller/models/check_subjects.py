"""Converts between a check's ID and the subject of its events, in which "--" and "/" would mean a pair and a path."""

from __future__ import annotations

from typing import Final

from vagus_faults.check_names import CHECK_PREFIX, check_name

_ESCAPES: Final = (("%", "%25"), ("/", "%2F"), ("--", "%2D%2D"))


def subject_of(check_id: str) -> str:
    for plain, escaped in _ESCAPES:
        check_id = check_id.replace(plain, escaped)
    return CHECK_PREFIX + check_id


def name_in(subject: str) -> str:
    """Return the present name of the check that `subject` stands for, or "" for any other subject."""
    if not subject.startswith(CHECK_PREFIX):
        return ""
    for plain, escaped in reversed(_ESCAPES):
        subject = subject.replace(escaped, plain)
    return check_name(subject.removeprefix(CHECK_PREFIX))
