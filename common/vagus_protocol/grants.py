"""Writes the rule that lets two nodes probe each other, as an entry for "grants" in a tailnet's policy file."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec


def probe_grant(sources: Iterable[object], destinations: Iterable[object], port: int) -> str:
    """Return a grant that admits probes from the addresses in `sources` to those in `destinations`."""
    grant = {"src": [*map(str, sources)], "dst": [*map(str, destinations)], "ip": [f"udp:{port}"]}
    return msgspec.json.format(msgspec.json.encode(grant), indent=0).decode()
