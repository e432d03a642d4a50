"""Warns before the fleet outgrows a limit, and names the nodes that no peer can probe."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from vagus_controller.config import HistoryConfig
from vagus_controller.core.fleet.mesh import MAX_FAILOVER_NODES, MAX_MONITORED_NODES, SMALL_FLEET_NODES
from vagus_controller.core.incidents.entries import Entry
from vagus_controller.core.state import ControllerState
from vagus_controller.models.phrases import count
from vagus_controller.models.records import Severity
from vagus_protocol.codec import MAX_LINKS

# The used shares of a limit from which the page mentions it, and from which it warns.
_NOTICE_SHARE, _WARNING_SHARE = 0.8, 0.9
# Megabytes of chart data for a node, and for each of its links, once the default retention times are full.
_NODE_MB, _LINK_MB = 2.1, 0.32
# The same for each workload that a node reports.
_WORKLOAD_MB: Final = 0.19
_DEFAULT_HISTORY: Final = HistoryConfig()
_FEW_PEERS: Final = "Run `sudo vagusctl nodes peers few`, so that each monitored node probes only a few peers."


class _SizeText(NamedTuple):
    cause: str
    advice: str
    detail: str = ""


def size_faults(engine: ControllerState) -> Iterator[Entry]:
    for number, (limit, used) in enumerate((*_mesh(engine), *_monitored(engine), *_history(engine)), 1):
        severity = Severity.WARNING if used >= _WARNING_SHARE else Severity.INFO
        text = f"{limit.cause}. {limit.detail}" if limit.detail else limit.cause
        # "incident" is the kind without special handling.
        yield Entry(
            kind="incident", severity=severity, title=limit.cause, text=text, advice=limit.advice, id=f"limit:{number}"
        )


def _mesh(engine: ControllerState) -> Iterator[tuple[_SizeText, float]]:
    mesh = engine.rosters.peers.mesh
    links = MAX_LINKS - min(mesh.spare_links.values(), default=MAX_LINKS)
    if links < _NOTICE_SHARE * MAX_LINKS:
        return
    has_monitored = any(not (mesh.entries[name].steers or mesh.entries[name].runs_etcd) for name in mesh.spare_links)
    cause = f"The fleet is {'at' if links >= MAX_LINKS - 1 else 'close to'} its limit of {MAX_LINKS} links per node"
    detail = f"{len(mesh.spare_links)} nodes probe each other, which takes up to {links} links"
    advice = f"At most {MAX_FAILOVER_NODES} nodes can fail over. Let further nodes only monitor."
    yield _SizeText(cause, _FEW_PEERS if has_monitored else advice, detail=detail), links / MAX_LINKS


def _monitored(engine: ControllerState) -> Iterator[tuple[_SizeText, float]]:
    peers = engine.rosters.peers
    if not engine.leadership.leads:
        return
    outside = peers.mesh.entries.keys() - peers.mesh.spare_links.keys()
    if len(outside) > MAX_MONITORED_NODES:
        cause = f"The fleet has {len(outside)} monitored nodes, and vagus is tested with {MAX_MONITORED_NODES}"
        yield _SizeText(cause, "Watch the controller's CPU and memory, or start a second fleet."), 0.0
    unprobed = (name for name in outside if not (peers.witnesses_of(name) or peers.is_frugal(name)))
    verdicts = map(engine.liveness.verdicts.get, unprobed)
    if alone := sum(verdict is not None and verdict.state == "fresh" for verdict in verdicts):
        advice = "Let each node reach a few others, for example in Tailscale's access rules."
        detail = "Their health is still checked, but their connections are not"
        yield _SizeText(f"No peer probes {count(alone, 'node')}", advice, detail=detail), 0.0


def _history(engine: ControllerState) -> Iterator[tuple[_SizeText, float]]:
    settings, fleet = engine.config.history, engine.fleet
    advice = "Raise `history.max_mb`, or lower `history.hour_days` and `history.minute_days`."
    detail = "At the limit, vagus deletes the oldest charts early"
    limit = f"limit of {settings.max_mb:,.0f} MB"
    if engine.history_lacks_space:
        cause = "The history cannot grow, because the controller's disk is nearly full"
        detail = "New charts take the place of the oldest"
        yield _SizeText(cause, "Free some space on the disk that holds the history.", detail=detail), 1.0
    elif engine.history_used >= _NOTICE_SHARE:
        cause = f"The history uses {min(engine.history_used, 1.0):.0%} of its {limit}"
        yield _SizeText(cause, advice, detail=detail), engine.history_used
    elif len(engine.rosters.members) > SMALL_FLEET_NODES:
        links = 2 * sum(len(fleet.paths_of(pair)) for pair in fleet.pairs())
        reports = (seen.report for seen in map(engine.machines.last_seen, fleet.nodes) if seen is not None)
        workloads = sum(len(report.usage.workloads) for report in reports if report.usage is not None)
        default_mb = len(fleet.nodes) * _NODE_MB + links * _LINK_MB + workloads * _WORKLOAD_MB
        needed_mb = default_mb * _records(settings) / _records(_DEFAULT_HISTORY)
        if needed_mb > settings.max_mb:
            cause = f"The history will outgrow its {limit}, because this fleet needs about {needed_mb:,.0f} MB"
            yield _SizeText(cause, advice, detail=detail), 0.0


def _records(settings: HistoryConfig) -> float:
    """Return how many samples and summaries are kept for each metric."""
    return settings.raw_hours * 360 + settings.minute_days * 1440 + settings.hour_days * 24
