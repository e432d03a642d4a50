"""Checks whether the reports of a node and its peers prove that the node's own tailscaled is at fault."""

from __future__ import annotations

from enum import Enum, auto
from typing import Final

from vagus_controller.core.detect.link.tailnet import fresh_report, has_failed_unit, has_single_peer, is_connected
from vagus_controller.core.fleet import monitoring
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.fleet.node import LinkSeen
from vagus_faults.specs.tailscale import current_gaps
from vagus_protocol.messages import Link, LinkState, Report, RestartOutcome
from vagus_protocol.tailscale_gaps import justify_restart
from vagus_protocol.usability import ALIVE

# The symptom of a running tailscaled that has lost its address, its routes or its rule.
LOST_SETUP: Final = "lost-setup"
# The symptom of a tailscaled whose unit has failed.
FAILED_UNIT: Final = "failed-unit"
# The symptom of a tailscaled that passes `tailscale ping`, but carries nothing to any peer.
NO_TRAFFIC: Final = "no-traffic"
_SILENT: Final = ("hung", FAILED_UNIT)


class Objection(Enum):
    """A reason, seen by the controller, not to restart a node's tailscaled."""

    NO_CONTACT = auto()
    NOT_REPORTING = auto()
    OLD_AGENT = auto()
    NO_WITNESS = auto()
    NO_COORDINATION = auto()
    PEERS_FAIL_TOO = auto()
    NO_BACKUP = auto()
    NO_FAILOVER = auto()
    IGNORED = auto()
    OPT_OUT = auto()
    PAUSE = auto()
    WINDOW = auto()
    # The node has refused the last order.
    REFUSED_RECENTLY = auto()
    # A new tailscaled carried nothing either, so the cause is elsewhere.
    DID_NOT_HELP = auto()
    # The unit has failed, but the node answers as for a stopped one.
    LEAVES_FAILED_UNIT = auto()


# Why a node's tailscaled must not be restarted now: the controller's reason, or the answer that the node would give.
Hindrance = Objection | RestartOutcome


def carries_traffic(fleet: Fleet, node: str, now: float) -> bool:
    """Return whether the node and any peer exchange packets through Tailscale, according to either end."""
    state = fleet.nodes.get(node)
    if state is None or state.report is None or state.report.tailscale is None:
        return False
    path = state.report.tailscale.path
    return any(pair_answers(fleet, pair, path, now) for pair in fleet.pairs_of(node))


def pair_answers(fleet: Fleet, pair: Pair, path: str, now: float) -> bool:
    ends = [fleet.current_link(*end, path, now) for end in (pair, pair[::-1])]
    return any(end and _answers(end.link) and not _is_outdated(end, other) for end, other in (ends, ends[::-1]))


def _is_outdated(end: LinkSeen, other: LinkSeen | None) -> bool:
    """Return whether an end calls the link up only because it has not probed since the other end lost it."""
    if other is None or other.link.state is not LinkState.DOWN or end.link.pinged_s is not None:
        return False
    return end.link.proven_s is not None and end.at - end.link.proven_s < other.at - other.link.since_s


def find_witnesses(fleet: Fleet, report: Report, now: float) -> list[Report] | Objection:
    """Return the reports of the peers that confirm the symptom in `report`, or the reason why the peers do not.

    A witness is connected to the coordination server, still lists the node, and gets no replies from it. Only a
    connected peer's list is current, and only such a peer shows that a new tailscaled could join the tailnet.
    """
    assert report.tailscale is not None
    if symptom_of(report) == LOST_SETUP:
        # The node's kernel is the evidence. Its peers notice nothing.
        return []
    path = report.tailscale.path
    peers = [peer for name in fleet.watchers(report.node) if (peer := fresh_report(fleet, name, now)) is not None]
    if not monitoring.is_peripheral(fleet, report.node):
        # The cluster judges its own nodes for as long as it can.
        peers = [peer for peer in peers if not monitoring.is_peripheral(fleet, peer.node)] or peers
    confirming = [peer for peer in peers if _misses(fleet, peer.node, report.node, path)]
    witnesses = [peer for peer in confirming if is_connected(peer.tailscale) and _may_be_healthy(fleet, peer, report)]
    if _has_forgotten_peers(report) and not is_connected(report.tailscale):
        return Objection.NO_COORDINATION
    if witnesses:
        is_shared = _has_forgotten_peers(report) and not _reach_each_other(witnesses, path)
        return Objection.PEERS_FAIL_TOO if is_shared else witnesses
    if any(peer.tailscale is not None and peer.tailscale.offline for peer in peers):
        return Objection.NO_COORDINATION
    # If every tailscaled hangs or has failed, as both can in a fleet of two, no working peer is left to confirm that.
    hung = [peer for peer in confirming if symptom_of(peer) in _SILENT and symptom_of(report) in _SILENT]
    return hung or Objection.NO_WITNESS


def symptom_of(report: Report) -> str:
    if report.repair is None or report.tailscale is None:
        return ""
    if has_failed_unit(report):
        return FAILED_UNIT
    if report.repair.symptom:
        return report.repair.symptom
    return LOST_SETUP if justify_restart(current_gaps(report)) else NO_TRAFFIC * report.repair.carries_nothing


def _may_be_healthy(fleet: Fleet, peer: Report, suspect: Report) -> bool:
    """A healthy tailscaled carries nothing either if its only peer is the suspect."""
    if symptom_of(peer) == symptom_of(suspect) == NO_TRAFFIC:
        return has_single_peer(fleet, peer.node)
    return not symptom_of(peer)


def _has_forgotten_peers(report: Report) -> bool:
    return symptom_of(report) == "no-peers"


def _answers(link: Link) -> bool:
    return link.state in ALIVE or link.pinged_s is not None


def _misses(fleet: Fleet, peer: str, node: str, path: str) -> bool:
    seen = fleet.link(peer, node, path)
    return seen is not None and seen.link.state is LinkState.DOWN and not seen.link.unlisted


def _reach_each_other(witnesses: list[Report], path: str) -> bool:
    """Return false if Tailscale should connect some of the witnesses, but connects none."""
    names = {peer.node for peer in witnesses}
    links = [link for peer in witnesses for link in peer.links if link.path == path and link.peer in names]
    return any(map(_answers, links)) or all(link.hidden for link in links)
