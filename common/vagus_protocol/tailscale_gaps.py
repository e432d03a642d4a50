"""The parts of its network setup that a connected tailscaled can lose without noticing.

vagus' own addresses, routes and rules keep the fleet's traffic flowing then, so no probe shows the fault.
"""

from __future__ import annotations

from collections.abc import Collection
from enum import StrEnum
from typing import Final


class TailscaleGap(StrEnum):
    """The first three concern IPv4, unless the node has only IPv6. Later releases may add values."""

    ADDRESS = "address"
    ROUTES = "routes"
    RULE = "rule"
    IPV6 = "ipv6"
    SOME_ROUTES = "some-routes"
    DIVERTED = "diverted"


_TOTAL: Final = frozenset((TailscaleGap.ADDRESS, TailscaleGap.ROUTES, TailscaleGap.RULE))
_DESCRIPTIONS: Final[dict[str, str]] = {
    TailscaleGap.ADDRESS: "its interface has lost its address",
    TailscaleGap.ROUTES: "its routes in table 52 are gone",
    TailscaleGap.RULE: "its routing rule for table 52 is gone",
    TailscaleGap.IPV6: "its IPv6 address, route or rule is gone",
    TailscaleGap.SOME_ROUTES: "some of its routes in table 52 are gone",
    TailscaleGap.DIVERTED: "another program's routing rule takes its traffic",
}
IMPACT: Final = "other devices of the tailnet may not reach this node"


def justify_restart(gaps: Collection[str] | None) -> bool:
    """With the other gaps, a restart would interrupt devices that still get through, or would not help."""
    return not _TOTAL.isdisjoint(gaps or ())


def describe(gaps: Collection[str]) -> str:
    known = (text for gap, text in _DESCRIPTIONS.items() if gap in gaps)
    return f"tailscaled is running, but {next(known, 'its network setup is incomplete')}"


def remedy(gaps: Collection[str]) -> str:
    if set(gaps) == {TailscaleGap.DIVERTED}:
        return "run `ip rule`, and exempt Tailscale's addresses from the rules before table 52, such as a VPN's"
    return "run `sudo systemctl restart tailscaled`"
