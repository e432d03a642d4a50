"""Lets tests that share a fleet disregard the recurring incidents that earlier tests have left open."""

from __future__ import annotations

from typing import Any


def ongoing_incidents(view: dict[str, Any]) -> list[dict[str, Any]]:
    """Return the incidents in the API's view of the fleet, except those that are between two occurrences."""
    return [each for each in view["incidents"] if not each.get("recurring") or each["troubles"]]
