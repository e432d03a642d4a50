"""Decides whether a link is dead or working, from the newest reports of the nodes at its two ends.

`link/evaluation.py` builds on these results. Call the two nodes A and B. The link is dead in two cases:

- A and B both see the link as down. B's view may come from B's own report, or from A, which learns it over another
  path.
- A has seen the link as down for `confirm_within_s`, and B is silent or has never got a reply. This does not apply if A
  knows that B sees the link as up.

The link is working if A got a reply within `proven_within_s`, and one of the following is true:

- B also got a reply within that time.
- B sends no reports, but its probes to A show that B sees the link as up.
"""

from __future__ import annotations

import math
from typing import Final

from vagus_controller.core.detect.link.status import (
    Confirmation,
    Defect,
    Ends,
    MissingProof,
    Outage,
    Overload,
    ProofGap,
)
from vagus_controller.core.detect.link.tailnet import without_refused_probes
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.fleet.node import LinkSeen, NodeState
from vagus_protocol.messages import LinkState
from vagus_protocol.usability import ALIVE, Usability, ceiling, is_black_hole

# A probe reply normally proves for `proven_within_s` seconds that a link works. A rarely probed link gets no new reply
# in that time, so a reply also stays valid for at least this many probe intervals.
_PROOF_PROBE_INTERVALS: Final = 2.5
# A reply also stays valid for at least one probe interval plus this many report intervals. The controller learns of a
# reply only from the node's next report, and nodes in large fleets report rarely.
_PROOF_REPORT_INTERVALS: Final = 1.5
# A node counts as too busy to answer probes promptly when it reaches any of these three limits: the delay of its agent
# in seconds, the number of runnable tasks per core, or the kernel's CPU pressure (PSI).
_OVERLOAD_LAG_S: Final = 0.1
_OVERLOAD_TASKS_PER_CORE: Final = 3.0
_OVERLOAD_CPU_PRESSURE: Final = 0.6


def current_ends(fleet: Fleet, pair: Pair, path: str, now: float) -> Ends:
    a, b = pair
    first, second = fleet.current_link(a, b, path, now), fleet.current_link(b, a, path, now)
    return without_refused_probes(first, second), without_refused_probes(second, first)


def confirmed_outage(ends: Ends, now: float, confirm_within_s: float) -> Outage | None:
    for index, local in enumerate(ends):
        if local is None or local.link.state is not LinkState.DOWN:
            continue
        remote = ends[1 - index]
        if remote is not None and remote.link.state is LinkState.DOWN:
            return Outage(index, Confirmation.AGREES)
        if local.link.peer_state is LinkState.DOWN:
            return Outage(index, Confirmation.AGREES_BY_PROBE)
        if local.link.since_s + now - local.at >= confirm_within_s and local.link.peer_state not in ALIVE:
            if remote is None:
                return Outage(index, Confirmation.SILENT)
            if remote.link.state is LinkState.UNKNOWN:
                return Outage(index, Confirmation.NEVER_ANSWERED)
    return None


def missing_proof(
    fleet: Fleet, pair: Pair, path: str, ends: Ends, now: float, within_s: float
) -> tuple[MissingProof, ...]:
    missing = []
    for index, seen in enumerate(ends):
        if seen is None:
            other = fleet.nodes.get(pair[1 - index])
            if other is None or not _proves_both_ends(ends[1 - index], now, within_s + other.hold_s):
                missing.append(_explain_absence(fleet, pair, path, index, now))
        elif seen.link.state in (LinkState.DOWN, LinkState.SUSPECT):
            missing.append(MissingProof(index, ProofGap.NOT_UP))
        elif seen.link.state is LinkState.UNKNOWN or seen.link.proven_s is None:
            missing.append(MissingProof(index, ProofGap.NO_REPLY))
        elif (age_s := seen.link.proven_s + now - seen.at) >= within_s:
            limit_s = _proof_lasts_s(fleet.nodes[pair[index]], seen, within_s)
            if age_s >= limit_s:
                missing.append(MissingProof(index, ProofGap.OLD_REPLY, age_s, limit_s))
    return tuple(missing)


def _proof_lasts_s(state: NodeState, seen: LinkSeen, within_s: float) -> float:
    every_s = state.probe_interval_s(seen.link.path, seen.link) or 0.0
    return max(within_s, _PROOF_PROBE_INTERVALS * every_s, every_s + _PROOF_REPORT_INTERVALS * state.interval_s)


def valid_until(fleet: Fleet, pair: Pair, ends: Ends, within_s: float) -> float:
    """Return when the first of the ends' reports, or of the replies that prove the link, becomes too old."""
    until = math.inf
    for node, seen in zip(pair, ends, strict=True):
        if seen is not None:
            state = fleet.nodes[node]
            until = min(until, seen.at + fleet.silent_after(state), state.silent_at)
            if seen.link.state in ALIVE and seen.link.proven_s is not None:
                until = min(until, seen.at - seen.link.proven_s + _proof_lasts_s(state, seen, within_s))
    return until


def _proves_both_ends(seen: LinkSeen | None, now: float, within_s: float) -> bool:
    """Return whether the report `seen`, from one end, shows that the link works at both ends.

    Each probe carries its sender's view of the link. So a node can report its peer's view, even if the peer cannot
    reach the broker.
    """
    if seen is None or seen.link.proven_s is None:
        return False
    return seen.link.state in ALIVE and seen.link.peer_state in ALIVE and seen.link.proven_s + now - seen.at < within_s


def _explain_absence(fleet: Fleet, pair: Pair, path: str, index: int, now: float) -> MissingProof:
    state = fleet.nodes.get(pair[index])
    if state is None or state.first_seen is None:
        return MissingProof(index, ProofGap.NEVER_REPORTED)
    if state.stopped_cleanly:
        return MissingProof(index, ProofGap.OFFLINE)
    last = state.link(pair[1 - index], path)
    return (
        MissingProof(index, ProofGap.NO_LINK) if last is None else MissingProof(index, ProofGap.SILENT, now - last.at)
    )


def worst_defect(fleet: Fleet, pair: Pair, ends: Ends) -> Defect | None:
    """Return the worst fault that either end reports and that stops real traffic on the link, or None.

    One such fault is that the kernel routes the pair's traffic to the wrong interface. The agent reports this fault
    only for the path in use, but this function applies it to all of the pair's paths.
    """
    defects = []
    for index, seen in enumerate(ends):
        if seen is None:
            continue
        link = seen.link
        if not (link.diverted_to or link.current) and fleet.nodes[pair[index]].may_report_diversion:
            siblings = fleet.nodes[pair[index]].links_to(link.peer)
            seen = next((sibling for sibling in siblings if sibling.link.diverted_to), seen)
        max_usability = ceiling(is_black_hole(link.large_lost_s, link.loss_10s), link.blocked_ports)
        if seen.link.diverted_to:
            defects.append(Defect(Usability.DIVERTED, index, seen))
        elif max_usability is not Usability.PROVEN:
            defects.append(Defect(max_usability, index, seen))
    return min(defects) if defects else None


def find_overload(fleet: Fleet, pair: Pair, now: float) -> Overload | None:
    for node in pair:
        state = fleet.nodes.get(node)
        if state is None or not fleet.sight(state, now).has_evidence:
            continue
        report = state.report
        if report is None or (system := report.system) is None:
            continue
        late = report.lag_s >= _OVERLOAD_LAG_S
        starved = system.psi_cpu is not None and system.psi_cpu.some >= _OVERLOAD_CPU_PRESSURE
        if late or starved or (system.runnable or 0) >= _OVERLOAD_TASKS_PER_CORE * system.cores:
            return Overload(node, system.load1, system.cores, report.lag_s if late else None, now)
    return None
