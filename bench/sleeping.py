"""Finds the idle pairs that sleep, in a reference fleet of more than five nodes."""

from __future__ import annotations

import json
import time
from typing import Any, Final

from vagus_lab.fleet import fleet, until
from vagus_lab.tailscale.reference import ReferenceLab

# Seconds to wait for a pair to fall asleep. That takes about three minutes after the last lost probe.
FALL_ASLEEP_S: Final = 600.0
# Tailscale pings a peer for 45 s after the last packet.
_TAILSCALE_QUIET_S: Final = 50.0

Pair = tuple[str, str]


def is_asleep(pair: Any) -> bool:
    """Return whether both ends of a pair from the API report that one of its paths is asleep."""
    return any(all((end["link"] or {}).get("asleep") for end in path["ends"]) for path in pair["paths"])


def sleeping_pairs(lab: ReferenceLab) -> set[Pair]:
    """Return the pairs that the controller shows as asleep."""
    return {tuple(pair["nodes"]) for pair in fleet(lab)["pairs"] if is_asleep(pair)}


def wait_for_sleep(lab: ReferenceLab) -> set[Pair]:
    """Wait until pairs sleep and Tailscale has had time to stop its pings. Return the sleeping pairs."""
    until(lambda: sleeping_pairs(lab), "an idle pair to fall asleep", FALL_ASLEEP_S, every_s=5)
    time.sleep(_TAILSCALE_QUIET_S)
    return sleeping_pairs(lab)


def is_idle_on_tailscale(lab: ReferenceLab, a: str, b: str) -> bool:
    """Return whether Tailscale at both ends has stopped pinging the other."""
    for here, there in ((a, b), (b, a)):
        peers = json.loads(lab.tailscale(lab[here], "status", "--json").stdout)["Peer"].values()
        if any(peer["Active"] for peer in peers if peer["HostName"] == there):
            return False
    return True
