"""Tells the effects of a tailnet's access control apart from outages, and finds a tailscaled that is stuck.

| what the admin did | what the agents report | result |
| --- | --- | --- |
| left the probe port closed | one end misses a probe now and then | The other end's view counts. |
| wrote no rule between two nodes | neither Tailscale lists the other node | The link is "hidden", and nothing moves. |
| let a key expire on its date | the link is down | The pair fails over, and the node is named. |
| expired, logged out or deleted a node | the link is down, and the peers lock the node out | Traffic is lost. |
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from vagus_controller.core.detect.link.status import Ends, LinkStatus
from vagus_controller.core.detect.verdict import Lockout, LockoutKind
from vagus_controller.core.fleet.access import locking_ends, locks_out
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.fleet.node import LinkSeen
from vagus_controller.core.fleet.rtt_baseline import RttBaseline
from vagus_protocol.messages import LinkState, Report, Tailscale
from vagus_protocol.units import TAILSCALED, has_failed
from vagus_protocol.usability import ALIVE

# Probes that are at most this many seconds apart keep their flow in Tailscale's memory, so their loss is real.
_FLOW_KEPT_S: Final = 1.0
# The two nodes of a pair learn of new rules within this many seconds of each other.
_RULES_SPREAD_S: Final = 20.0


def without_refused_probes(own: LinkSeen | None, other: LinkSeen | None) -> LinkSeen | None:
    """Return one end's report without the failures that the `other` end's access rules can explain.

    The other end tests the link as soon as this end misses a probe. If the link has really failed, it finds that too.
    """
    if own is None or other is None or not other.link.refuses_probes:
        return own
    link = own.link
    if link.state is LinkState.DOWN:
        if link.peer_state is LinkState.DOWN or other.link.state not in (*ALIVE, LinkState.SUSPECT):
            return own
        reply_age_s = None if other.link.proven_s is None else max(other.link.proven_s + own.at - other.at, 0.0)
        works = other.link.state in ALIVE and reply_age_s is not None and reply_age_s < link.since_s
        link = (
            replace(link, state=LinkState.UP, proven_s=reply_age_s) if works else replace(link, state=LinkState.SUSPECT)
        )
    elif not link.loss_60s or (link.every_s or 0.0) <= _FLOW_KEPT_S:
        return own
    return LinkSeen(replace(link, loss_10s=None, loss_60s=None), own.at)


def is_hidden(ends: Ends) -> bool:
    """Return whether every end that is reporting finds the link hidden by the access rules."""
    first, second = ends
    if first is None or second is None:
        return any(end is not None and end.link.hidden for end in ends)
    return first.link.hidden and second.link.hidden


def may_be_hidden(ends: Ends, now: float) -> bool:
    """Return whether one end has just found the link hidden, and the other end may be about to."""
    return any(
        end is not None and end.link.hidden and end.link.since_s + now - end.at < _RULES_SPREAD_S for end in ends
    )


def lockouts(fleet: Fleet, link: LinkStatus) -> tuple[Lockout, ...]:
    """Return the nodes whose exclusion from the tailnet explains why `link` is down."""
    if link.outage is None or fleet.paths_of(link.pair)[:1] != [link.path]:
        return ()
    kinds = ((node, _lockout_kind(fleet, link, end)) for end, node in enumerate(link.pair))
    return tuple(
        Lockout(node, kind, any(locks_out(fleet, peer, node) for peer in peers_of(fleet, node)))
        for node, kind in kinds
        if kind is not None
    )


def peers_of(fleet: Fleet, node: str) -> list[str]:
    return [peer for pair in fleet.pairs_of(node) for peer in pair if peer != node]


def explanation_valid_until(fleet: Fleet, link: LinkStatus) -> float:
    """Return until when this module explains the link's outage in the same way, if its nodes send no message."""
    # A lockout also depends on the reports of other nodes, which can arrive at any time.
    may_be_locked_out = any(end is not None and end.link.unlisted for end in link.ends) or lockouts(fleet, link)
    return link.at if may_be_locked_out or locking_ends(fleet, link.pair) else fleet.fresh_until(link.pair, link.at)


def _lockout_kind(fleet: Fleet, link: LinkStatus, end: int) -> LockoutKind | None:
    node, peer, peer_end = link.pair[end], link.pair[1 - end], link.ends[1 - end]
    status, is_refused = _tailscale(fleet, node, link.at), locks_out(fleet, peer, node)
    if status is None and not is_refused:
        return None
    if status is not None and status.backend_state == "NeedsLogin":
        is_expired = status.key_expires_s is not None and status.key_expires_s <= 0
        return LockoutKind.EXPIRED if is_expired else LockoutKind.LOGGED_OUT
    if status is not None and status.backend_state == "NeedsMachineAuth":
        return LockoutKind.NOT_APPROVED
    if is_refused and _sees_expiry(fleet.nodes[peer].report, node):
        return LockoutKind.EXPIRED
    # A deleted node may keep running with its last list of peers, but the control server no longer answers it.
    if is_connected(status) or not (is_refused or (peer_end is not None and peer_end.link.unlisted)):
        return None
    witnesses = (name for name in fleet.watchers(node) if is_connected(_tailscale(fleet, name, link.at)))
    # Tailscale seems to list a deleted node again when its successor gets its address.
    links = ((name, seen.link) for name in witnesses if (seen := fleet.link(name, node, link.path)) is not None)
    views = [each.unlisted or locks_out(fleet, name, node) for name, each in links]
    return LockoutKind.REMOVED if (views or is_refused) and all(views) else None


def _sees_expiry(report: Report | None, node: str) -> bool:
    return report is not None and report.access is not None and node in report.access.expired_peers


def hung_ends(fleet: Fleet, link: LinkStatus) -> tuple[str, ...]:
    """Return the nodes whose hung or stopped tailscaled explains why `link` is down.

    An agent may merely lack access to tailscaled's socket. A node is therefore not blamed if Tailscale has carried a
    reply from any peer to it since it lost this link.
    """
    if link.outage is None:
        return ()
    hung = []
    for node, end in zip(link.pair, link.ends, strict=True):
        status = _tailscale(fleet, node, link.at)
        if end is None or status is None or not status.error or status.path != link.path:
            continue
        peers = (peer for pair in fleet.pairs_of(node) for peer in pair if peer not in link.pair)
        others = filter(None, (fleet.link(node, peer, link.path) for peer in peers))
        replies = (each.at - each.link.proven_s for each in others if each.link.proven_s is not None)
        if not any(at > end.at - end.link.since_s for at in replies):
            hung.append(node)
    return tuple(hung)


def forgetful_ends(fleet: Fleet, link: LinkStatus) -> tuple[str, ...]:
    """Return the node whose tailscaled has lost all of its peers, if that explains why `link` is down.

    Access rules always hide two nodes from each other, so a list that lacks a peer which still lists the node is wrong.
    """
    if link.outage is None:
        return ()
    return tuple(
        node
        for node, peer, peer_end in zip(link.pair, link.pair[::-1], link.ends[::-1], strict=True)
        if peer_end is not None
        and not peer_end.link.unlisted
        and _lists_no_peer(fresh_report(fleet, node, link.at), link.path)
        and is_connected(_tailscale(fleet, peer, link.at))
    )


def trafficless_ends(fleet: Fleet, link: LinkStatus) -> tuple[str, ...]:
    """Return the nodes whose tailscaled runs but carries nothing, if that explains why `link` is down."""
    if link.outage is None:
        return ()
    reports = (fresh_report(fleet, node, link.at) for node in link.pair)
    ends = [each.node for each in reports if each and carries_nothing(each, link.path)]
    # A node with a single peer has the same symptom if that peer is at fault.
    return tuple([node for node in ends if not has_single_peer(fleet, node)] or ends)


def carries_nothing(report: Report, path: str) -> bool:
    is_tailscale = report.tailscale is not None and report.tailscale.path == path
    return is_tailscale and report.repair is not None and report.repair.carries_nothing


def has_single_peer(fleet: Fleet, node: str) -> bool:
    return len(fleet.pairs_of(node)) == 1


def has_failed_unit(report: Report | None) -> bool:
    """Return whether tailscaled does not answer, and systemd lists its unit as failed."""
    if report is None or report.tailscale is None or not report.tailscale.error:
        return False
    return has_failed(report.units, TAILSCALED)


def failed_relays(fleet: Fleet, link: LinkStatus, baseline: RttBaseline) -> tuple[str, ...]:
    """Return the relays on which the pair has always depended, if `link` is down although both ends run."""
    if link.outage is None or baseline.lost_direct or not baseline.connection.tailscale_relay:
        return ()
    others = [seen.link for seen in fleet.nodes[link.pair[link.outage.end]].links_to(link.pair[1 - link.outage.end])]
    if len(others) > 1 and not any(each.state in ALIVE for each in others):
        # A relay cannot explain why the pair's other paths are down too.
        return ()
    states = (_tailscale(fleet, node, link.at) for node in link.pair)
    are_running = all(state is not None and state.backend_state == "Running" and not state.gaps for state in states)
    is_unexplained = all(end is not None and not (end.link.unlisted or end.link.obstacles) for end in link.ends)
    is_refused_by_rules = all(end is not None and end.link.refuses_probes for end in link.ends)
    return baseline.connection.relays if are_running and is_unexplained and not is_refused_by_rules else ()


def _lists_no_peer(report: Report | None, path: str) -> bool:
    if report is None or report.tailscale is None or report.tailscale.path != path:
        return False
    if report.repair is not None and report.repair.symptom == "no-peers":
        return True
    # The symptom takes a while to appear. If the node has only one peer, that peer may as well be at fault.
    unlisted = [link.unlisted for link in report.links if link.path == path]
    return len(unlisted) > 1 and all(unlisted) and is_connected(report.tailscale)


def fresh_report(fleet: Fleet, node: str, now: float) -> Report | None:
    state = fleet.nodes.get(node)
    return state.report if state is not None and fleet.is_fresh(state, now) else None


def _tailscale(fleet: Fleet, node: str, now: float) -> Tailscale | None:
    report = fresh_report(fleet, node, now)
    return None if report is None else report.tailscale


def is_connected(status: Tailscale | None) -> bool:
    return status is not None and status.backend_state == "Running" and not status.offline
