"""Matches the causes that `causes.py` finds to incidents. Each active trouble is in the incident of its cause.

If an incident's cause turns out to be part of another cause, the incident is merged into that one. It passes on its ID
if the other incident has none yet. An incident whose cause has recovered stays, and ends by itself.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Callable
from copy import copy
from statistics import median_high
from typing import Final

from vagus_controller.core.assessment.kinds import KIND_ORDER
from vagus_controller.core.assessment.problem import Key, nodes_of
from vagus_controller.core.detect.link.status import DEAD
from vagus_controller.core.detect.liveness.facts import LivenessState
from vagus_controller.core.detect.subject import LinkId, Subject
from vagus_controller.core.failover.policy import FailoverPolicy
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.incidents.causes import MAX_SETTLE_S, Explanation, find_causes
from vagus_controller.core.incidents.incident import Incident
from vagus_controller.core.incidents.scopes import LOSSY_PAIRS, IncidentCause, Scopes, Trouble
from vagus_controller.core.incidents.situation import Blame, FaultSituation
from vagus_controller.core.incidents.timeline_text import IncidentEvent
from vagus_controller.models.labels import subject_label
from vagus_controller.models.phrases import join_limited

_KIND_RANK: Final = {kind: rank for rank, kind in enumerate(KIND_ORDER)}
_ANSWERING_NODE: Final = (LivenessState.CUT_OFF, LivenessState.OFFLINE)


class Correlation:
    """Keeps track of which incident each trouble belongs to.

    - `live` holds the incidents whose troubles are active or ended recently.
    - `merged` gets an entry (source, target) whenever one incident is merged into another. The caller empties the list.
    - `members()` returns the nodes that run a voting etcd member, and `missing()` those outside the quorum.
    """

    def __init__(
        self,
        fleet: Fleet,
        failover: FailoverPolicy,
        members: Callable[[], frozenset[str]],
        missing: Callable[[], frozenset[str]],
    ) -> None:
        self.scopes = Scopes(fleet)
        self.live: dict[int, Incident] = {}
        self.merged: list[tuple[Incident, Incident]] = []
        self._fleet = fleet
        self._failover = failover
        self._members = members
        self._missing = missing
        self._by_cause: dict[IncidentCause, Incident] = {}
        self._incident_by_key: dict[Key, Incident] = {}
        self._valid_until = math.inf
        self._restored_at = -math.inf

    def blank(self) -> Correlation:
        """Return a correlation for the same fleet that has no incidents."""
        other = Correlation(self._fleet, self._failover, self._members, self._missing)
        other.scopes = self.scopes
        return other

    def incident_for(self, key: Key) -> Incident | None:
        return self._incident_by_key.get(key)

    def active_trouble(self, key: Key) -> Trouble | None:
        """Return the ongoing problem for `key`, which is (kind, subject), or None if there is no such problem."""
        incident = self._incident_by_key.get(key)
        trouble = incident.troubles[key] if incident is not None else None
        return trouble if trouble is not None and trouble.ended_at is None else None

    def active_incident(self, key: Key) -> Incident | None:
        """Return the incident that holds the ongoing problem `key`, or None."""
        return self._incident_by_key[key] if self.active_trouble(key) else None

    def active_troubles(self) -> list[Trouble]:
        return list(filter(None, map(self.active_trouble, self._incident_by_key)))

    def detach(self, key: Key) -> None:
        """Forget a problem that has ended, so that a new problem with the same key is treated as unrelated."""
        del self._incident_by_key[key]

    def drop(self, incident: Incident) -> None:
        self.live.pop(id(incident), None)
        if self._by_cause.get(incident.cause) is incident:
            del self._by_cause[incident.cause]
        for key in incident.troubles:
            if self._incident_by_key.get(key) is incident:
                del self._incident_by_key[key]

    def restore(self, incident: Incident, now: float) -> None:
        self.live[id(incident)] = self._by_cause[incident.cause] = incident
        self._restored_at = now
        for key, trouble in incident.troubles.items():
            # The same link or node can appear in several restored incidents, but is active in only one.
            if self.active_trouble(key) is None:
                self._incident_by_key[key] = incident
            self.scopes.locate(trouble)
        self.invalidate()

    def invalidate(self) -> None:
        """Make the next `update` find the causes again. Call this when something that they depend on has changed."""
        self._valid_until = -math.inf

    def update(self, new: list[Trouble], now: float, at: float, *, has_contact: bool) -> None:
        """Put each trouble, including the `new` ones, into the incident of its present cause."""
        if not new and now < self._valid_until:
            return
        for trouble in new:
            self.scopes.locate(trouble)
        troubles = sorted((*self.active_troubles(), *new), key=lambda each: self.order(each.key))
        blames = {incident: _blame(incident) for incident in self.live.values()}
        situation = FaultSituation(
            now=now,
            troubles={each.key: each for each in troubles},
            blames={cause: blames[incident] for cause, incident in self._by_cause.items()},
            blame_of={key: blames[incident] for key, incident in self._incident_by_key.items()},
            fleet=self._fleet,
            failover=self._failover,
            scopes=self.scopes,
            members=self._members(),
            missing=self._missing(),
            has_contact=has_contact,
            restored_at=self._restored_at,
        )
        causes = find_causes(situation)
        # A changed result is a new set of standing blames, so the next tick looks again.
        self._valid_until = now if self._match(troubles, causes, now, at) else situation.valid_until

    def order(self, key: Key) -> tuple[int, Subject, bool, str]:
        """Sort causes before their consequences, and a pair's primary path before its backup."""
        kind, subject = key
        if not isinstance(subject, LinkId):
            return _KIND_RANK[kind], subject, False, ""
        pair, path = subject
        return _KIND_RANK[kind], LinkId(pair), path not in self._fleet.paths_of(pair)[:1], path

    def _match(self, troubles: list[Trouble], causes: dict[Key, Explanation], now: float, at: float) -> bool:
        """Move the troubles to the incidents of their causes. Return whether any has moved."""
        left: dict[Incident, list[Trouble]] = defaultdict(list)
        has_moved = False
        for trouble in troubles:
            found, source = causes[trouble.key], self._incident_by_key.get(trouble.key)
            trouble.because = found.because
            if source is not None and source.cause == found.cause:
                continue
            target = self._by_cause.get(found.cause)
            if target is None or target.is_other_fault(trouble.key, trouble.state):
                target = self._create(found.cause, now, at)
            self._incident_by_key[trouble.key], has_moved = target, True
            target.add_trouble(trouble)
            trouble.waits_from = -math.inf if found.cause == LOSSY_PAIRS else trouble.waits_from
            if source is None:
                target.add_verdict_step(trouble, at)
            else:
                left[source].append(trouble)
        for source, moved in left.items():
            has_recovered = source.has_paused or bool(source.record.id and _blame(source).recovered)
            for trouble in moved:
                has_worsened = trouble.previous_detected_at > -math.inf and trouble.detected_at == now
                source.remove_trouble(trouble.key, belonged=has_recovered or has_worsened)
        # The oldest incident passes on its ID.
        for source in sorted(left, key=lambda each: each.record.id or math.inf):
            self._settle(source, left[source], now, at)
        return has_moved

    def _create(self, cause: IncidentCause, now: float, at: float) -> Incident:
        incident = self._by_cause[cause] = Incident(cause, now, at)
        self.live[id(incident)] = incident
        return incident

    def _settle(self, source: Incident, moved: list[Trouble], now: float, at: float) -> None:
        """Merge `source` if it has lost its cause with the `moved` troubles. Otherwise note what has outlasted it."""
        blame, roots = _blame(source), list(filter(source.is_cause, moved))
        # A node that was only cut off by its links has turned out to have failed itself.
        roots += (each for each in moved if each.key[0] == "liveness" and each.state not in _ANSWERING_NODE)
        first = min(roots or moved, key=lambda each: (self._incident_by_key[each.key].record.id != 0, each.detected_at))
        target = self._incident_by_key[first.key]
        if (
            target is not source
            and not blame.roots
            and (not blame.recovered or (roots and self._covers(target, blame)))
        ):
            is_same_place = target.cause[:3] == ("liveness", *source.cause[1:3])
            is_just_back = bool(roots) and all(now - each.active_since < MAX_SETTLE_S for each in roots)
            if source.has_paused and is_just_back and not is_same_place:
                _part(source, roots, target, now)
            else:
                self._merge(source, target, at)
            return
        if source.cause == LOSSY_PAIRS:
            _date_from_outage(moved)
        for trouble in moved if blame.recovered else ():
            joined = self._incident_by_key[trouble.key]
            if (
                joined.record.id
                and trouble.key[0] == "link"
                and joined.is_cause(trouble)
                and not source.is_cause(trouble)
            ):
                # The link was down for another reason at first, so it does not show when this cause began.
                trouble.started_at = max(trouble.started_at, joined.since)
                trouble.active_since = max(trouble.active_since, joined.since)
        released = [each for each in moved if not each.because and self._incident_by_key[each.key].record.id == 0]
        if not (blame.recovered and released):
            return
        middle = median_high(each.started_at for each in released)
        for trouble in released:
            trouble.detected_at = now
            if self._incident_by_key[trouble.key].cause[:2] == ("link", "node"):
                # A link that failed before most of the node's others was down because of its other end.
                trouble.started_at = max(trouble.started_at, middle)
        source.add_event(IncidentEvent.RELEASED, at, detail=join_limited([_name(each) for each in released]))
        if not source.active_troubles():
            source.quiet_since = blame.recovered_at
        if not source.record.id and source.acted:
            source.acted, target.acted = False, True

    def _covers(self, target: Incident, blame: Blame) -> bool:
        """Return whether the cause of `target` also explains the roots that have recovered."""
        if blame.cause.kind == "link" and target.cause.kind == "liveness":
            ends = blame.cause.parts if blame.cause.scope in ("pair", "node") else ()
            return any(self.scopes.contains(target.cause, node) for node in ends)
        # A node's outage stays a separate incident after the node is back.
        return blame.cause.kind != "liveness" and all(map(target.is_cause, blame.recovered))

    def _merge(self, source: Incident, target: Incident, at: float) -> None:
        for key, trouble in list(source.troubles.items()):
            if self._incident_by_key.get(key) is source:
                source.remove_trouble(key, belonged=False)
                self._incident_by_key[key] = target
                target.add_trouble(trouble)
        self.drop(source)
        if not target.record.id:
            target.date_from(source.since)
        target.since = min(target.since, source.since)
        target.moved |= source.moved
        target.acted = target.acted or source.acted
        if source.record.id == 0:
            target.adopt_steps(source)
        elif target.record.id == 0 and source.is_open:
            # Keep the ID of `source`, because operators already know the incident by that number.
            target.take_over(source)
            # A second path that fails at the same place does not explain the first.
            if source.cause[:3] != target.cause[:3] or source.cause.kind != "link":
                target.add_event(IncidentEvent.EXPLAINED, at, detail=source.record.title)
        else:
            target.add_event(
                IncidentEvent.MERGED, at, source.record.worst, who=str(source.record.id), detail=source.record.title
            )
            self.merged.append((source, target))


def _blame(incident: Incident) -> Blame:
    roots = sorted(incident.roots(), key=lambda each: each.key)
    return Blame(
        cause=incident.cause,
        roots=[each for each in roots if each.ended_at is None],
        recovered=[each for each in roots if each.ended_at is not None],
        since=incident.since,
        recovered_at=max((each.ended_at for each in roots if each.ended_at is not None), default=incident.since),
        is_announced=incident.record.id != 0,
        is_resolved=incident.record.state != "open",
        is_answered=not incident.is_unanswered,
    )


def _part(source: Incident, roots: list[Trouble], target: Incident, now: float) -> None:
    """Leave an earlier fault in `source`, because its `roots` have just come back as part of a different one."""
    target.moved |= source.moved & target.pairs
    target.adopt_steps(source)
    for root in filter(source.is_cause, roots):
        earlier = source.troubles[root.key] = copy(root)
        earlier.ended_at = now
        root.started_at = max(root.started_at, root.active_since)
        if not target.record.id and target.is_cause(root):
            target.date_from(root.started_at)


def _date_from_outage(moved: list[Trouble]) -> None:
    """Start the links of each lossy pair anew when one of them has gone down, because the loss was no outage."""
    links = [each for each in moved if each.key[0] == "link"]
    down_at = {nodes_of(each.key): each.verdict.since for each in links if each.verdict and each.state in DEAD}
    for link in links:
        if (at := down_at.get(nodes_of(link.key))) is not None:
            link.waits_from = at
            if link.state in DEAD:
                link.started_at = link.active_since = at


def _name(trouble: Trouble) -> str:
    return trouble.fault.brief if trouble.fault is not None else subject_label(trouble.subject)
