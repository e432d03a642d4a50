"""Formatting helpers that the controller's text modules share."""

from __future__ import annotations

import re
from collections.abc import Container, Iterable
from typing import Final

from vagus_controller.models.labels import node_labels
from vagus_protocol.durations import seconds
from vagus_protocol.messages import Relay
from vagus_protocol.path_names import TAILSCALE
from vagus_protocol.path_names import path_label as path_label
from vagus_protocol.path_names import path_name as path_name
from vagus_protocol.phrases import count as count
from vagus_protocol.phrases import join_and as join_and
from vagus_protocol.phrases import join_limited as join_limited
from vagus_protocol.phrases import join_names as join_names
from vagus_protocol.phrases import printable as printable
from vagus_protocol.phrases import size as size

# These labels are shown for a relay whose name is unknown.
UNNAMED_RELAY: Final = {Relay.DERP: "DERP", Relay.PEER_RELAY: "peer relay"}
# An ordinary word at the start of a text. Settings, addresses and pairs such as "a--b" do not match.
_FIRST_WORD: Final = re.compile(r"([a-z]+(?:-[a-z]+)*)(?:'s)?(?:[ ,:;]|$)")
_LOWER_CASE_NAMES: Final = ("etcd", "vagus", "vagusctl", "tailscaled")

# Introduces a command for which the page has a button. The page leaves such a sentence out.
IN_TERMINAL: Final = "In a terminal, run"


def format_ms(value: float) -> str:
    """Format a duration given in seconds as milliseconds, or in larger units from about 10 s upward."""
    if value >= 9.95:
        return seconds(value)
    return f"{value * 1000:.0f} ms"


def limit_lines(lines: list[str], limit: int = 8) -> tuple[str, ...]:
    """Return at most `limit` lines, followed by "and N more" if any were left out."""
    if len(lines) <= limit:
        return tuple(lines)
    return (*lines[:limit], f"and {len(lines) - limit} more")


def pair_name(pair: Iterable[str]) -> str:
    return " ↔ ".join(node_labels(pair))


def path_of(path: str, place: str, scope: str) -> str:
    """Name the path of a node, site or pair. "The backup of tokyo" would read like a copy of tokyo's data."""
    if path_name(path) == TAILSCALE:
        preposition = {"node": "on", "site": "at"}.get(scope, "for")
        return f"{TAILSCALE} {preposition} {place}"
    return f"{path_name(path)}{' path' if path == 'backup' else ''} of {place}"


def sentence(clause: str, names: Container[str] = ()) -> str:
    """Turn a clause into a sentence. A first word that is in `names`, or is an identifier, keeps its case."""
    word = _FIRST_WORD.match(clause)
    if word and word[1] not in names and word[1] not in _LOWER_CASE_NAMES:
        clause = clause[0].upper() + clause[1:]
    return clause if not clause or clause.endswith((".", "!", "?", "…")) else f"{clause}."


def rescued_packets(number: int) -> str:
    return f"copies carried {count(number, 'packet')} that would have been lost"


def uptime_percent(share: float) -> str:
    """Format a share as a percentage, rounding down so that only perfect uptime shows as 100 %."""
    return "100 %" if share == 1 else f"{int(share * 10_000) / 100:.2f} %"
