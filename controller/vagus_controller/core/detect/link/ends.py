"""Derives a link's basic state from the newest reports of its two ends, for `link/evaluation.py`.

| one end | the other end | the link |
| --- | --- | --- |
| down | down, by its own report or as the first end learns over another path | dead |
| down for `confirm_within_s` | silent or never got a reply, and not known to see the link up | dead |
| got a reply within `proven_within_s` | the same, or silent while its probes show the link as up | answers |
"""

from __future__ import annotations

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
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.fleet.node import LinkSeen
from vagus_protocol.messages import LinkState
from vagus_protocol.usability import ALIVE, Usability, ceiling, is_black_hole

# A reply normally shows that a link works for `proven_within_s` seconds. On a rarely probed link, it does so for at
# least this many probe intervals.
_PROOF_PROBE_INTERVALS: Final = 2.5
# A reply also stays valid for at least one probe interval plus this many report intervals. We learn of a reply only
# with the next report, and large fleets report rarely.
_PROOF_REPORT_INTERVALS: Final = 1.5
# Thresholds at which a node counts as too busy to answer probes promptly: the seconds by which its agent runs late, the
# runnable tasks per core, and the kernel's CPU pressure (PSI).
_OVERLOAD_LAG_S: Final = 0.1
_OVERLOAD_TASKS_PER_CORE: Final = 3.0
_OVERLOAD_CPU_PRESSURE: Final = 0.6


def current_ends(fleet: Fleet, pair: Pair, path: str, now: float) -> Ends:
    a, b = pair
    return fleet.current_link(a, b, path, now), fleet.current_link(b, a, path, now)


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
            if not _proves_both_ends(ends[1 - index], now, within_s):
                missing.append(_explain_absence(fleet, pair, path, index, now))
        elif seen.link.state in (LinkState.DOWN, LinkState.SUSPECT):
            missing.append(MissingProof(index, ProofGap.NOT_UP))
        elif seen.link.state is LinkState.UNKNOWN or seen.link.proven_s is None:
            missing.append(MissingProof(index, ProofGap.NO_REPLY))
        elif (age_s := seen.link.proven_s + now - seen.at) >= within_s:
            state = fleet.nodes[pair[index]]
            every_s = state.probe_interval_s(path, seen.link) or 0.0
            limit_s = max(
                within_s, _PROOF_PROBE_INTERVALS * every_s, every_s + _PROOF_REPORT_INTERVALS * state.interval_s
            )
            if age_s >= limit_s:
                missing.append(MissingProof(index, ProofGap.OLD_REPLY, age_s, limit_s))
    return tuple(missing)


def _proves_both_ends(seen: LinkSeen | None, now: float, within_s: float) -> bool:
    """Return whether this end's report shows that the link works at both ends.

    Each probe says whether its sender sees the link as up. So one node can report the view of a peer that cannot reach
    the broker.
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
    """Return the worst fault that stops real traffic on the link, according to either end, or None.

    If the kernel routes a pair's traffic to the wrong interface, the agent reports that only for the path in use. This
    function applies that fault to the pair's other paths too.
    """
    defects = []
    for index, seen in enumerate(ends):
        if seen is None:
            continue
        link = seen.link
        if not link.diverted_to and not link.current:
            siblings = fleet.nodes[pair[index]].links_to(link.peer)
            seen = next((sibling for sibling in siblings if sibling.link.diverted_to), seen)
        max_usability = ceiling(is_black_hole(link.large_lost_s, link.loss_10s), link.blocked_ports)
        if seen.link.diverted_to:
            defects.append(Defect(Usability.DIVERTED, index, seen))
        elif max_usability is not Usability.PROVEN:
            defects.append(Defect(max_usability, index, seen))
    return min(defects, default=None)


def find_overload(fleet: Fleet, pair: Pair, now: float) -> Overload | None:
    for node in pair:
        state = fleet.nodes.get(node)
        if state is None or state.report_at is None or now - state.report_at > fleet.silent_after(state):
            continue
        report = state.report
        if report is None or (system := report.system) is None:
            continue
        late = report.lag_s >= _OVERLOAD_LAG_S
        starved = system.psi_cpu is not None and system.psi_cpu.some >= _OVERLOAD_CPU_PRESSURE
        if late or starved or (system.runnable or 0) >= _OVERLOAD_TASKS_PER_CORE * system.cores:
            return Overload(node, system.load1, system.cores, report.lag_s if late else None)
    return None
