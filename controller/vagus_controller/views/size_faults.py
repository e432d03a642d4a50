"""Warns before the fleet outgrows a limit, and names the nodes that no peer can probe."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from vagus_controller.config import HistoryConfig
from vagus_controller.core.assessment.problem import FleetProblem
from vagus_controller.core.detect.verdict import next_verdict
from vagus_controller.core.engine import Engine
from vagus_controller.core.fleet.mesh import MAX_FAILOVER_NODES, MAX_MONITORED_NODES, SMALL_FLEET_NODES
from vagus_controller.models.phrases import count
from vagus_controller.models.records import Severity
from vagus_controller.views.fault_draft import FaultDraft
from vagus_controller.views.faults_text import FaultText
from vagus_protocol.codec import MAX_LINKS

# The used shares of a limit from which the page mentions it, and from which it warns.
_NOTICE_SHARE, _WARNING_SHARE = 0.8, 0.9
# Megabytes of chart data for a node, and for each of its links, once the default retention times are full.
_NODE_MB, _LINK_MB = 2.1, 0.32
_DEFAULT_HISTORY: Final = HistoryConfig()
_FEW_PEERS: Final = "Run `sudo vagusctl nodes peers few`, so that each monitored node probes only a few peers."


def size_faults(engine: Engine, now: float) -> Iterator[FaultDraft]:
    for wording, used in (*_mesh(engine), *_monitored(engine), *_history(engine)):
        severity = Severity.WARNING if used >= _WARNING_SHARE else Severity.INFO
        verdict = next_verdict(None, "store", engine.config.name, "limit", severity, wording.cause, (), now)
        # "incident" is the kind without special handling. An older vagusctl would reject a new kind.
        yield FaultDraft("incident", [FleetProblem.of(verdict)], wording)


def _mesh(engine: Engine) -> Iterator[tuple[FaultText, float]]:
    mesh = engine.rosters.peers.mesh
    links = MAX_LINKS - min(mesh.spare_links.values(), default=MAX_LINKS)
    if links < _NOTICE_SHARE * MAX_LINKS:
        return
    has_monitored = any(not (mesh.entries[name].steers or mesh.entries[name].runs_etcd) for name in mesh.spare_links)
    cause = f"The fleet is {'at' if links >= MAX_LINKS - 1 else 'close to'} its limit of {MAX_LINKS} links per node"
    detail = f"{len(mesh.spare_links)} nodes probe each other, which takes up to {links} links"
    advice = f"At most {MAX_FAILOVER_NODES} nodes can fail over. Let further nodes only monitor."
    yield FaultText(cause, _FEW_PEERS if has_monitored else advice, detail=detail), links / MAX_LINKS


def _monitored(engine: Engine) -> Iterator[tuple[FaultText, float]]:
    peers = engine.rosters.peers
    if not engine.leadership.leads:
        return
    outside = peers.mesh.entries.keys() - peers.mesh.spare_links.keys()
    if len(outside) > MAX_MONITORED_NODES:
        cause = f"The fleet has {len(outside)} monitored nodes, and vagus is tested with {MAX_MONITORED_NODES}"
        yield FaultText(cause, "Watch the controller's CPU and memory, or start a second fleet."), 0.0
    unprobed = (name for name in outside if not (peers.witnesses_of(name) or peers.is_frugal(name)))
    verdicts = map(engine.liveness.verdicts.get, unprobed)
    if alone := sum(verdict is not None and verdict.state == "fresh" for verdict in verdicts):
        advice = "Let each node reach a few others, for example in Tailscale's access rules."
        detail = "Their health is still checked, but their connections are not"
        yield FaultText(f"No peer probes {count(alone, 'node')}", advice, detail=detail), 0.0


def _history(engine: Engine) -> Iterator[tuple[FaultText, float]]:
    settings, fleet = engine.config.history, engine.fleet
    advice = "Raise `history.max_mb`, or lower `history.hour_days` and `history.minute_days`."
    detail = "At the limit, vagus deletes the oldest charts early"
    limit = f"limit of {settings.max_mb:,.0f} MB"
    if engine.history_used >= _NOTICE_SHARE:
        cause = f"The history uses {min(engine.history_used, 1.0):.0%} of its {limit}"
        yield FaultText(cause, advice, detail=detail), engine.history_used
    elif len(engine.rosters.members) > SMALL_FLEET_NODES:
        links = 2 * sum(len(fleet.paths_of(pair)) for pair in fleet.pairs())
        needed_mb = (len(fleet.nodes) * _NODE_MB + links * _LINK_MB) * _records(settings) / _records(_DEFAULT_HISTORY)
        if needed_mb > settings.max_mb:
            cause = f"The history will outgrow its {limit}, because this fleet needs about {needed_mb:,.0f} MB"
            yield FaultText(cause, advice, detail=detail), 0.0


def _records(settings: HistoryConfig) -> float:
    """Return how many samples and summaries are kept for each metric."""
    return settings.raw_hours * 360 + settings.minute_days * 1440 + settings.hour_days * 24
