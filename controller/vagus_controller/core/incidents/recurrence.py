"""Counts the occurrences of each incident's cause, and decides whether the incident is recurring, and when it ends.

An occurrence lasts while any problem of the incident's cause is active. It is counted even if it is too brief to be
shown, unless it was planned. A *relapse* is an occurrence of a single problem while its incident's cause continues.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

from vagus_controller.core.absence.findings import booted_at
from vagus_controller.core.assessment.kinds import NODE_CONDITIONS, row_of
from vagus_controller.core.assessment.problem import ALERTING, Key, nodes_of
from vagus_controller.core.detect.link.status import Condition
from vagus_controller.core.detect.liveness.facts import LivenessState
from vagus_controller.core.detect.machine.detector import MachineDetector
from vagus_controller.core.detect.subject import NodeFault, as_fault, key_name
from vagus_controller.core.detect.thresholds import Thresholds
from vagus_controller.core.detect.verdict import QuorumFacts
from vagus_controller.core.fleet import monitoring
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.fleet.mesh import SMALL_FLEET_NODES
from vagus_controller.core.fleet.node import NodeState
from vagus_controller.core.fleet.rtt_baseline import FLIPPING_S
from vagus_controller.core.incidents import endings, recurrence_text
from vagus_controller.core.incidents.incident import Incident
from vagus_controller.core.incidents.occurrences import (
    BLIP_S,
    LINE_ONLY,
    MIN_QUIET_S,
    NO_SERIES,
    RECURRING,
    SAME_OCCURRENCE_S,
    Occurrence,
    Occurrences,
    OccurrenceSeries,
)
from vagus_controller.core.incidents.report import Ending
from vagus_controller.core.incidents.scopes import IncidentCause, Trouble, own_cause, without_witnesses
from vagus_controller.models.records import Severity, worst
from vagus_faults.check_names import CHECK_PREFIX

# A drop-out of fewer seconds than this may be no more than a router that reconnects.
_BRIEF_S: Final = 300.0
# Some faults are recurring from their second occurrence, if it follows within this many seconds.
_SOON_S: Final = 6 * 3600.0
_MANY_PROBLEMS: Final = 50


class Recurrences:
    """Connects the incidents to the `memory`.

    `in_maintenance(name)` tells whether the faults of a node, or of a check with that subject, are expected now.
    `was_in_window(at, name)` tells whether one of their maintenance windows covers a monotonic time.
    """

    def __init__(
        self,
        fleet: Fleet,
        thresholds: Thresholds,
        machines: MachineDetector,
        in_maintenance: Callable[[str], bool],
        was_in_window: Callable[[float, str], bool],
    ) -> None:
        self.memory = Occurrences()
        # The time of this controller's first tick.
        self.started_at = math.inf
        self._fleet = fleet
        self._thresholds = thresholds
        self._machines = machines
        self._in_maintenance = in_maintenance
        self._was_in_window = was_in_window

    def update(self, incident: Incident, now: float) -> None:
        """Follow a change of the incident, and count an occurrence that has just ended."""
        causes = incident.roots()
        if active := [trouble for trouble in causes if trouble.ended_at is None]:
            began = min(map(self._began, active))
            if incident.occurrence is None and active[0].verdict is not None:
                incident.is_planned = _is_planned(incident.cause, without_witnesses(active), self._in_maintenance)
                incident.record.crashed = incident.record.kept_running = ()
            incident.extend_occurrence(began, now)
            self._identify(incident, active)
            self._recall(incident, self._occurrence(incident, active, now), now)
        elif incident.occurrence is not None:
            if causes and not any(_may_return(trouble, incident) for trouble in causes):
                self.forget(incident)
            elif occurrence := self._occurrence(incident, causes, now):
                self.memory.add(incident.record.series, occurrence)
                self._recall(incident, occurrence, now)
            else:
                self._recall(incident, None, now)
            self._note_boots(incident, causes)
            incident.occurrence, incident.record.accepts_length = None, False
            for key in incident.troubles:
                self.memory.forget(_relapse_key(key))

    def add_event(self, incident: Incident, now: float) -> None:
        """Count an event without a duration. `incident` is new, and has the event as its only problem.

        The event may be minutes old, because its detector first waits for an explanation.
        """
        [trouble] = incident.troubles.values()
        incident.is_planned = _is_planned(incident.cause, [trouble], self._in_maintenance)
        self._identify(incident, [trouble])
        if incident.record.series:
            occurrence = Occurrence(trouble.active_since, trouble.active_since, trouble.severity, is_brief=True)
            self.memory.add(incident.record.series, occurrence)
            self._recall(incident, occurrence, occurrence.ended)

    def forget(self, incident: Incident) -> None:
        """End the incident's series, because its fault is not watched any more."""
        self.memory.forget(incident.record.series)
        incident.record.series, incident.record.recurring, incident.has_occurred = "", False, False

    def _identify(self, incident: Incident, active: list[Trouble]) -> None:
        """Choose the series that the incident continues."""
        record, first = incident.record, active[0]
        if first.verdict is None:
            # The problem was restored, and lacks its facts until its detector reports again.
            return
        record.drops_out = any(map(_is_dropout, active)) or (record.drops_out and incident.cause.kind == "link")
        cause, key = incident.cause, ""
        if cause.kind == "link" and record.id and record.series.startswith(_series_key(cause)):
            # A lossy link that goes down for a moment keeps its count and its acknowledgement.
            key = "" if incident.is_planned else record.series
        elif cause.kind == "link" and not (record.drops_out or incident.is_planned):
            key = _series_key(cause, "impaired")
        elif not (incident.is_planned or record.spike_causes):
            key = _series_key(self._dropout_cause(cause, active), _variant(first))
        if key != record.series:
            record.series, record.recurring = key, False
        record.advice = recurrence_text.known_remedy(first) or record.advice

    def _dropout_cause(self, cause: IncidentCause, active: list[Trouble]) -> IncidentCause:
        """Return one cause for all drop-outs of a node or site. The shortest ones show only as dead links."""
        if cause.kind != "link" or cause.scope not in ("node", "site"):
            return cause
        pairs = (nodes_of(trouble.key) for trouble in active)
        is_only_path = not cause.path or all(len(self._fleet.paths_of((a, b))) == 1 for a, b in pairs)
        return IncidentCause("liveness", cause.scope, cause.target) if is_only_path else cause

    def _occurrence(self, incident: Incident, causes: list[Trouble], now: float) -> Occurrence | None:
        """Return the incident's current occurrence so far, or None if it does not count."""
        current = incident.occurrence
        gone_at = max((each.lasted_until(now) for each in causes), default=-math.inf)
        if current is None or gone_at < current.began - 1 or not incident.record.series:
            return None
        lasted_s = now - current.began
        if any(each.state == LivenessState.REBOOTED or self._crashed(incident.cause, each) for each in causes):
            severity = worst((current.severity, Severity.WARNING))
            return Occurrence(current.began, now, severity, is_brief=lasted_s < _BRIEF_S, rebooted=True)
        may_be_blip = all(each.can_be_blip for each in causes)
        is_dropout = incident.record.drops_out and not all(map(self._is_restart, causes))
        if current.severity not in ALERTING or (may_be_blip and lasted_s < BLIP_S and not is_dropout):
            return None
        is_brief = may_be_blip and lasted_s < _BRIEF_S
        waits_longer = len(self._fleet.nodes) > SMALL_FLEET_NODES and all(
            any(monitoring.is_peripheral(self._fleet, node) for node in nodes_of(each.key)) for each in causes
        )
        outlasted_wait = lasted_s >= BLIP_S + min(each.overhang_s for each in causes) and not waits_longer
        return Occurrence(
            current.began, now, current.severity, is_brief, outlasted_wait=outlasted_wait, clearing_s=now - gone_at
        )

    def _began(self, trouble: Trouble) -> float:
        """Date a quick reboot by the boot itself, because its verdict comes some report intervals later."""
        node = self._fleet.nodes.get(trouble.subject) if trouble.state == LivenessState.REBOOTED else None
        return trouble.active_since if node is None or node.rebooted_at is None else node.rebooted_at - node.away_s

    def _away(self, cause: IncidentCause, trouble: Trouble) -> list[NodeState]:
        """Return the nodes that the problem has put out of reach."""
        names, loss = {trouble.subject} if trouble.key[0] == "liveness" else set(), self._fleet.contact_loss
        if cause[:2] == ("link", "node") and trouble.grade == "down":
            names = {cause.target}
        elif trouble.key[0] == "controller" and loss and (loss.ended_at or math.inf) >= trouble.active_since:
            names = loss.nodes
        return list(filter(None, map(self._fleet.nodes.get, names)))

    def _crashed(self, cause: IncidentCause, trouble: Trouble) -> list[NodeState]:
        return [node for node in self._away(cause, trouble) if node.crashed_at >= trouble.active_since]

    def _note_boots(self, incident: Incident, causes: list[Trouble]) -> None:
        """Record which nodes came back with a reboot, and which with the same agent as before."""
        record, cause = incident.record, incident.cause
        crashed = {node.name for each in causes for node in self._crashed(cause, each) if node.rebooted_at is None}
        kept = {
            node.name
            for each in causes
            if each.worst.state in (LivenessState.DOWN, "blind") and not each.ending
            for node in self._away(cause, each)
            if max(booted_at(node) or math.inf, node.started_at or 0.0) < each.started_at < (node.report_at or 0.0)
        }
        record.crashed, record.kept_running = tuple(sorted(crashed)) * bool(record.series), tuple(sorted(kept))

    def _is_restart(self, trouble: Trouble) -> bool:
        """Return whether the problem only comes from a restart of the controller, or of the agent at a link's end."""
        if trouble.key[0] == "controller":
            return trouble.active_since - self.started_at < BLIP_S
        ends = filter(None, map(self._fleet.nodes.get, trouble.nodes))
        return any(end.started_at is not None and end.started_at >= trouble.active_since for end in ends)

    def _recall(self, incident: Incident, current: Occurrence | None, now: float) -> None:
        record = incident.record
        series = self.memory.get(record.series, current.began if current else now)
        series = incident.series = series.plus(current) if current else series
        incident.has_occurred = current is not None and bool(series.latest) and series.latest[-1].ended >= now
        if incident.has_occurred:
            record.recurring = record.recurring or series.adds_up or _is_back_soon(incident)
            record.lacks_power = series.keeps_rebooting and self._has_had_undervoltage(incident.cause.target, now)
            record.wifi_dbm = self._wifi_signal(incident.cause) if record.drops_out else None

    def _wifi_signal(self, cause: IncidentCause) -> float | None:
        state = self._fleet.nodes.get(cause.target) if cause.scope == "node" else None
        return state.report.system.wifi_signal_dbm if state and state.report and state.report.system else None

    def _has_had_undervoltage(self, name: str, now: float) -> bool:
        report = self._fleet.nodes[name].report if name in self._fleet.nodes else None
        throttling = report.system.throttling if report is not None and report.system is not None else None
        dips = self.memory.get(_series_key(own_cause(("machine", NodeFault(name, "undervoltage", "power")))), now)
        return bool(dips.times) or (throttling is not None and throttling.undervoltage)

    # --- between occurrences ------------------------------------------------------------------------------------------

    def unwatched(self, incident: Incident, *, knows_all_nodes: bool) -> Ending | None:
        """Return why the incident's fault is not watched any more, or None if it still is."""
        causes = incident.roots()
        faults = (each for each in causes if each.key[0] == "machine")
        if any(self._machines.ignores(each.subject, as_fault(each.key[1]).name, each.variant) for each in faults):
            return Ending.IGNORED
        # Otherwise the nightly stops, which a new window covers, would make an outage at noon pass as a known repeat.
        windows = [partial(self._was_in_window, each.began) for each in incident.series.latest[-RECURRING:]]
        if causes and windows and all(_is_planned(incident.cause, causes, covers) for covers in windows):
            return Ending.PLANNED
        if not knows_all_nodes:
            return None
        if causes and not any(self._fleet.nodes.keys() >= set(nodes_of(each.key)) for each in causes):
            return Ending.UNCONFIGURED
        is_relaxed = any(endings.is_relaxed(each, self._thresholds) for each in causes)
        return Ending.THRESHOLD_CHANGED if is_relaxed else None

    def is_absent(self, incident: Incident, active: Callable[[Key], Trouble | None]) -> bool:
        """Return whether the incident's fault can be checked now, and is not active in another incident."""
        for cause in incident.roots():
            silences = filter(None, (active(("liveness", node)) for node in nodes_of(cause.key)))
            same = active(cause.key)
            # All problems of etcd share one key, so only their states tell them apart. Without a
            # quorum, no other problem can show.
            is_back = same is not None and (cause.key[0] != "quorum" or same.state in (cause.state, "unknown", "lost"))
            name = as_fault(cause.key[1]).name
            is_hidden = cause.key[0] == "machine" and self._machines.is_hidden(cause.subject, cause.state, name)
            if is_back or is_hidden or any(each.can_be_blip for each in silences):
                return False
        return not _is_planned(incident.cause, incident.roots(), self._in_maintenance)

    # --- relapses ----------------------------------------------------------------------------------------------------

    def on_eased(self, incident: Incident, trouble: Trouble, began: float, now: float) -> None:
        """Count a relapse if a problem that `began` at that time has ended or changed."""
        start = incident.occurrence.began if incident.occurrence else math.inf
        # The links that fail together in a large outage are tracked only once they come back.
        is_apart = (began if len(incident.troubles) > _MANY_PROBLEMS else now) - start >= SAME_OCCURRENCE_S
        if incident.record.id and is_apart and not trouble.rated.is_masked:
            is_brief = _is_dropout(trouble) and 0 < now - began < _BRIEF_S and not self._is_restart(trouble)
            self.memory.add(_relapse_key(trouble.key), Occurrence(began, now, trouble.rated.severity, is_brief))

    def relapses(self, incident: Incident, now: float) -> dict[str, OccurrenceSeries]:
        """Return the relapses of the incident's problems, with the same keys as `IncidentReport.faults`."""
        found = ((key, self.memory.get(_relapse_key(key), now)) for key in incident.troubles)
        return {key_name(key): series for key, series in found if series is not NO_SERIES}


def has_open_cause(incident: Incident, others: Iterable[Incident]) -> bool:
    """Return whether one of the open incidents is about the under-voltage or the disk behind this incident's fault."""
    faults = {(each.state, each.subject) for other in others for each in other.roots()}
    if incident.record.called == "churning":
        return any(state == "slow-etcd-disk" for state, _ in faults)
    return incident.series.keeps_rebooting and ("undervoltage", incident.cause.target) in faults


def _is_planned(cause: IncidentCause, troubles: list[Trouble], in_maintenance: Callable[[str], bool]) -> bool:
    """Return whether each problem involves a node in maintenance. A peer's maintenance excuses no whole node."""
    names = [as_fault(each.key[1]).name for each in troubles]
    if names and all(name.startswith(CHECK_PREFIX) and in_maintenance(name) for name in names):
        return True
    if cause.scope == "node":
        return in_maintenance(cause.target)
    return all(any(map(in_maintenance, nodes_of(each.key) or ("",))) for each in troubles)


def _may_return(trouble: Trouble, incident: Incident) -> bool:
    """Return whether an ended problem is still watched. A relay that counts as usual may be the first of many flips."""
    is_first_flip = (trouble.state, trouble.ending) == (Condition.RELAYED, Ending.ACCEPTED)
    is_watched = trouble.ending in (None, Ending.EASED, Ending.FORGOTTEN, Ending.QUIET)
    return is_watched or (is_first_flip and not incident.record.recurring)


def _is_back_soon(incident: Incident) -> bool:
    """Return whether two occurrences are enough: the owner knows of the fault, or they are crashes, dips or flips."""
    series = incident.series
    if not 0 < series.longest_gap_s <= _SOON_S:
        return False
    timings = (each.fault.spec.timing for each in incident.roots() if each.fault is not None)
    is_intermittent = any(timing.comes_and_goes and timing.hold_s < BLIP_S for timing in timings)
    # Two dips within minutes may be one disturbance.
    are_dips = is_intermittent and series.latest[0].lasted_s < _BRIEF_S and series.longest_gap_s >= MIN_QUIET_S
    is_relayed = any(each.state == Condition.RELAYED for each in incident.roots())
    are_flips = is_relayed and series.longest_gap_s <= FLIPPING_S
    return are_dips or are_flips or series.keeps_rebooting or bool(incident.record.acknowledged_by)


def _series_key(cause: IncidentCause, variant: str = "") -> str:
    return "|".join((*cause, variant))


def _relapse_key(key: Key) -> str:
    return f"relapse|{key[0]}|{key[1]}"


def _is_dropout(trouble: Trouble) -> bool:
    if trouble.key[0] == "liveness":
        return trouble.state not in (LivenessState.CLONED, LivenessState.DUPLICATE)
    return trouble.key[0] == "controller" or row_of(trouble.key[0]).loses_traffic or trouble.grade == "down"


def _variant(trouble: Trouble) -> str:
    """Tell apart the faults that share a cause. A rolling upgrade of etcd, for example, stops each member only once."""
    if trouble.state in ("churning", LivenessState.CLONED, LivenessState.DUPLICATE):
        return trouble.state
    if (trouble.key[0], trouble.state) == ("controller", "connected"):
        return LINE_ONLY
    if isinstance(trouble.facts, QuorumFacts):
        return ",".join(sorted({*trouble.facts.stopped, *trouble.facts.stuck, *trouble.facts.unheard}))
    return trouble.subject if trouble.key[0] in NODE_CONDITIONS else ""
