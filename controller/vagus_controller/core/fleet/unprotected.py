"""Finds the traffic of a pair that would not survive a move, according to the agents' last reports."""

from __future__ import annotations

from typing import Final, NamedTuple

from vagus_controller.core.fleet.access import locking_ends
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_protocol.messages import Unprotected, UnprotectedCode

# These findings mean that the agent could not determine whether the traffic would survive a move.
UNPROVEN: Final = (UnprotectedCode.FORWARDING_UNCHECKED, UnprotectedCode.FORWARDING_RETURN_ROUTE)
# These findings are about losing Tailscale itself. A move affects them only if they name a peer as the router.
TAILSCALE_ONLY: Final = (
    *(UnprotectedCode.SUBNET_ROUTE, UnprotectedCode.EXIT_NODE, UnprotectedCode.TAILSCALE_DNS),
    *(UnprotectedCode.NAMES_UNPROTECTED, UnprotectedCode.NAMES_ELSEWHERE),
)
# These findings are worth knowing, but cut no traffic by themselves. An open Tailscale SSH session is a separate
# finding.
HARMLESS: Final = (
    UnprotectedCode.TAILSCALE_SSH,
    UnprotectedCode.CLIENT_ADDRESS,
    UnprotectedCode.TAILSCALE_DNS,
    UnprotectedCode.NAMES_ELSEWHERE,
)
# These findings mean that the traffic is lost for as long as the pair is off its primary path.
_LOST: Final = (UnprotectedCode.FORWARDING_BLOCKED, UnprotectedCode.FORWARDING_OFF, UnprotectedCode.PEER_REFUSED)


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
    """Return the pair's traffic that is known not to get through after a move.

    A finding with a `path` applies only while the pair is on that path.
    """
    if locking_ends(fleet, pair):
        # All of this pair's traffic is lost, and not because of a move.
        return ()
    return tuple(each for each in findings_for_pair(fleet, pair) if each.finding.code in _LOST)


def unproven_ends(fleet: Fleet, pair: Pair) -> tuple[str, ...]:
    """Return the nodes of the pair that might lose some traffic in a move.

    A node is included if it has reported such a risk, or if it has not reported on this at all.
    """
    at_risk = {each.node for each in findings_for_pair(fleet, pair) if not _still_resolves(fleet, each, pair)}
    for name in pair:
        report = fleet.nodes[name].report if name in fleet.nodes else None
        if report is None or report.unprotected is None or any(network.risks for network in report.pods):
            at_risk.add(name)
    return tuple(sorted(at_risk))


def _still_resolves(fleet: Fleet, located: UnprotectedAt, pair: Pair) -> bool:
    """Return whether the finding is about lookups through tailscaled, and these are known to work."""
    if located.finding.code not in (UnprotectedCode.TAILSCALE_DNS, UnprotectedCode.NAMES_UNPROTECTED):
        return False
    report = fleet.nodes[located.node].report
    if not (report and report.dns and report.tailscale and report.tailscale.backend_state == "Running"):
        return False
    # A tailscaled that still answers public names does not know the name of a peer that it does not list.
    [peer] = (name for name in pair if name != located.node)
    links = (fleet.link(located.node, peer, path) for path in fleet.paths_of(pair))
    has_no_peers = report.repair is not None and report.repair.symptom == "no-peers"
    return not (has_no_peers or any(seen.link.unlisted for seen in links if seen))
