"""Formats the result of a drill (a rehearsed failover), given an entry from GET /drills. Does no I/O."""

from __future__ import annotations

from typing import Any


def result_lines(drill: dict[str, Any]) -> list[str]:
    """Return one result line for each pair in the drill."""
    return [f"{pair['pair']}: {_format_pair(pair)}" for pair in drill["pairs"]]


def failure_reason(drill: dict[str, Any]) -> str:
    """Return why the drill failed, or "" if every drilled pair failed over and back."""
    if drill["state"] == "stopped":
        return f"the drill was {drill['outcome']}"
    failed_lines = result_lines({"pairs": [pair for pair in drill["pairs"] if pair["state"] not in ("ok", "skipped")]})
    if failed_lines:
        return "the drill failed: " + "; ".join(failed_lines)
    if not any(pair["state"] == "ok" for pair in drill["pairs"]):
        return "nothing was drilled: " + "; ".join(result_lines(drill))
    return ""


def _format_pair(pair: dict[str, Any]) -> str:
    if pair["state"] != "ok":
        return f"{pair['state']}: {pair['reason']}"
    return f"via {pair['path']} and back; out {_format_gap(pair['gap_s'])}, back {_format_gap(pair['gap_back_s'])}"


def _format_gap(seconds: float | None) -> str:
    if seconds is None:
        return "not measured"
    return f"{seconds * 1000:.0f} ms" if seconds else "below 20 ms"
