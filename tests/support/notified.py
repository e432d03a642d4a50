"""Sorts the notifications that the lab's webhook has logged into alerts and recoveries, by their `type` field."""

from __future__ import annotations

import json


def _texts(inbox: str, *types: str) -> list[str]:
    # Skip the text after the last newline, because the webhook may still be writing it.
    messages = map(json.loads, inbox.split("\n")[:-1])
    return [f"{each['title']}\n{each['message']}" for each in messages if each["type"] in types]


def alerts(inbox: str) -> list[str]:
    return _texts(inbox, "warning", "failure")


def critical_alerts(inbox: str) -> list[str]:
    return _texts(inbox, "failure")


def recoveries(inbox: str) -> list[str]:
    return _texts(inbox, "success")


def mention(texts: list[str], *names: str) -> bool:
    """Return whether there is a notification, and each name occurs in one of them."""
    return bool(texts) and all(any(name in text for text in texts) for name in names)
