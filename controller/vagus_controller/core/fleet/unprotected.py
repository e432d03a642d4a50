"""Finds the traffic of a pair that would not survive a move, according to the agents' last reports."""

from __future__ import annotations

from typing import Final, NamedTuple

from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_protocol.messages import Unprotected, UnprotectedCode

# These findings mean that the agent could not determine whether the traffic would survive a move.
UNPROVEN: Final = (UnprotectedCode.FORWARDING_UNCHECKED, UnprotectedCode.FORWARDING_RETURN_ROUTE)
# These findings are worth knowing, but cut no traffic by themselves. An open Tailscale SSH session is a separate
# finding.
HARMLESS: Final = (UnprotectedCode.TAILSCALE_SSH, UnprotectedCode.CLIENT_ADDRESS)
# These findings mean that the traffic is lost for as long as the pair is off its primary path.
_LOST: Final = (UnprotectedCode.FORWARDING_BLOCKED, UnprotectedCode.FORWARDING_OFF)


class UnprotectedAt(NamedTuple):
    """A finding about traffic that a move would cut, and the node that reported it."""

    node: str
    finding: Unprotected

    def concerns(self, pair: Pair) -> bool:
        return self.node in pair and self.finding.peer in ("", *pair)


def findings_for_pair(fleet: Fleet, pair: Pair) -> list[UnprotectedAt]:
    reports = (state.report for name in pair if (state := fleet.nodes.get(name)) is not None)
    found = (UnprotectedAt(report.node, each) for report in reports if report for each in report.unprotected or ())
    return [each for each in found if each.concerns(pair)]


def open_sessions(fleet: Fleet, pair: Pair) -> list[UnprotectedAt]:
    """Return the pair's open connections that tailscaled itself serves, such as Tailscale SSH. A move resets them."""
    return [each for each in findings_for_pair(fleet, pair) if each.finding.code == UnprotectedCode.TAILSCALE_SESSION]


def lost_in_a_move(fleet: Fleet, pair: Pair) -> tuple[UnprotectedAt, ...]:
    """Return the pair's forwarded traffic that is known not to get through after a move.

    A finding with a `path` applies only while the pair is on that path.
    """
    return tuple(each for each in findings_for_pair(fleet, pair) if each.finding.code in _LOST)


def unproven_ends(fleet: Fleet, pair: Pair) -> tuple[str, ...]:
    """Return the nodes of the pair that might lose some traffic in a move.

    A node is included if it has reported such a risk, or if it has not reported on this at all.
    """
    at_risk = {each.node for each in findings_for_pair(fleet, pair)}
    for name in pair:
        report = fleet.nodes[name].report if name in fleet.nodes else None
        if report is None or report.unprotected is None or any(network.risks for network in report.pods):
            at_risk.add(name)
    return tuple(sorted(at_risk))
