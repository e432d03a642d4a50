"""Decides which incident each trouble belongs to.

A trouble is an ongoing problem of one node, one link or the etcd quorum. One failure often causes many troubles. For
example, when a node dies, its links fail and etcd may lose a member. All of those troubles belong in one incident.

When a trouble begins, this module looks for another trouble that can be its cause. The new trouble then joins the
incident of the cause. These causes are recognised. The words in quotes are stored in `Trouble.because`.

- A node is silent because its whole site has failed, if nearly all nodes at the site are silent.
- A node is cut off from the controller because the node's links have failed ("bad path").
- A link fails because one of its ends or relays is silent ("silent node").
- A link is slow or lossy because one of its ends is too busy to answer ("busy node").
- etcd's quorum suffers because a member is missing, or because that member's link failed recently ("etcd member"). A
  dead node is the preferred explanation.
- etcd's quorum suffers because a member stopped when its node ran out of memory ("etcd member").
- High load on a node that is now silent belongs to the node's outage ("silent node").
- A node has high load because a quorum or link problem keeps its processes busy ("extra work").
- A node's DNS fails because its tailscaled is stuck, which has also cut its links ("bad path").
- Tailscale's routing is broken on a node, whose Tailscale links have failed with it ("bad path").
- A Kubernetes Service has no ready pod because its nodes are silent ("silent node") or not Ready ("machine fault").
- A machine is hot because it has high load ("load").
- A service or a Kubernetes Node has failed because of another fault of its machine, such as a full disk ("machine
  fault"). An incident that an operator has acknowledged takes no such consequence, which would otherwise go unnoticed.
- A pair cannot fail over because its links are bad ("bad path"), or because one end is silent ("silent node").

A trouble without such a cause can still share an incident with similar troubles. They share one if they affect the same
area, such as a site (see `scopes.py`), or form a network partition (see `partitions.py`). Otherwise the trouble gets
its own incident.

A trouble normally stays in its incident, in whatever order the incident's troubles end. A trouble moves to another
incident in these cases:

- A wider cause is found, such as the outage of a whole site. The incident for the wider cause takes over the troubles
  that the cause explains.
- A node or pair recovers, but a wider cause explains its remaining troubles.
- The links no longer point to the place that their incident blames (see `blame.py`).
- A monitored node's link turns out to be evidence about its other end (see `witness_links.py`).
- A different failure damages etcd's quorum again. The quorum's trouble moves to the incident of that failure.
- A trouble continues after its cause has ended. The trouble is then assigned again, as if it were new.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Final

from vagus_controller.core.assessment.problem import Key, nodes_of, parse_link
from vagus_controller.core.detect.link.status import UNUSABLE
from vagus_controller.core.detect.verdict import LoadFacts, QuorumFacts, awaiting_restart
from vagus_controller.core.failover.policy import FailoverPolicy
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.incidents import blame, machine_causes, partitions, witness_links
from vagus_controller.core.incidents.incident import Incident
from vagus_controller.core.incidents.report import IncidentEvent
from vagus_controller.core.incidents.scopes import KIND_ORDER, Because, IncidentCause, Scopes, Trouble, own_cause
from vagus_controller.models.labels import subject_label
from vagus_controller.models.phrases import join_limited
from vagus_protocol.machine.checks.tailscale import BROKEN_TAILSCALE

# For this many seconds after an etcd quorum problem begins, a newly detected problem may still be taken as its cause.
_QUORUM_SETTLE_S: Final = 30.0
# When a node dies, its links may fail first. A link's failure is blamed on the dead node if the link failed at most
# this many seconds before the node's last report.
_BEFORE_LAST_REPORT_S: Final = 60.0
# A problem that began up to this many seconds before an etcd quorum problem may have caused the quorum problem.
_QUORUM_AFTER_S: Final = 300.0
# If the links of several pairs fail within `_PARTITION_WINDOW_S` seconds, the controller checks whether the network has
# split into groups (a partition). The controller skips this check if more than `_MAX_PARTITION_LINKS` links have
# failed. Such a large outage will soon be recognised as site-wide or fleet-wide.
_PARTITION_WINDOW_S: Final = 60.0
_MAX_PARTITION_LINKS: Final = 200
# Tailscale needs this many seconds to restore its direct connections after a node returns. The node's link problems in
# this time still belong to the incident of the node's outage.
_RECONNECT_GRACE_S: Final = 60.0
# The blame of each incident is checked this often, in seconds. It must fail two checks in a row, because the links of
# one fault recover one by one.
_BLAME_REVIEW_S: Final = 5.0
# Links in these states cannot cause quorum problems or high load.
_HARMLESS: Final = ("up", "unproven", "riding-backup", "overloaded")
# These processes work harder when a link is bad or etcd keeps electing leaders. High load from these processes, or from
# TCP retransmissions, is therefore treated as a consequence of such a problem and not as the cause.
_CLUSTER_PROCESSES: Final = re.compile(r"etcd|k3s\S*|kube-\S+|tailscaled|wireguard\S*|nebula")
# Sometimes the controller does not know which processes cause a node's high load. A link or quorum problem then counts
# as the cause only if the problem began at least this many seconds before the load.
_LONG_BEFORE_S: Final = 30.0


class Correlation:
    """Keeps track of which incident each trouble (an ongoing problem of one node, link or the quorum) belongs to.

    - `live` holds the incidents whose troubles are active or ended recently.
    - `merged` gets an entry (source, target) whenever one incident is merged into another. The caller empties the list.
    - `members()` returns the nodes that run a voting etcd member.
    - `missing()` returns the nodes whose etcd member is currently not part of the quorum.
    """

    def __init__(
        self,
        fleet: Fleet,
        failover: FailoverPolicy,
        members: Callable[[], frozenset[str]],
        missing: Callable[[], frozenset[str]],
    ) -> None:
        self.scopes = Scopes(
            fleet,
            lambda scope: scope in self._by_cause and self._by_cause[scope].is_open,
            lambda: failover.links.unseen,
        )
        self.live: dict[int, Incident] = {}
        self.merged: list[tuple[Incident, Incident]] = []
        self._fleet = fleet
        self._failover = failover
        self._members = members
        self._missing = missing
        self._by_cause: dict[IncidentCause, Incident] = {}
        # The subset of `_by_cause` that holds the incidents about network partitions.
        self._partitions: dict[IncidentCause, Incident] = {}
        self._incident_by_key: dict[Key, Incident] = {}
        # The incidents that have just lost new links to a better explanation, and those that failed the last review.
        self._weakened: dict[int, Incident] = {}
        self._doubted: list[Incident] = []
        self._review_at = -math.inf

    def incident_for(self, key: Key) -> Incident | None:
        return self._incident_by_key.get(key)

    def active_trouble(self, key: Key) -> Trouble | None:
        """Return the ongoing problem for `key`, which is (kind, subject), or None if there is no such problem."""
        incident = self._incident_by_key.get(key)
        trouble = incident.troubles[key] if incident is not None else None
        return trouble if trouble is not None and trouble.ended_at is None else None

    def link_keys(self) -> list[Key]:
        """Return the keys of all tracked problems about faulty links, and about pairs that cannot fail over."""
        return [key for key in self._incident_by_key if key[0] in ("link", "stuck")]

    def detach(self, key: Key) -> None:
        """Forget a problem that has ended, so that a new problem with the same key is treated as unrelated."""
        del self._incident_by_key[key]

    def drop(self, incident: Incident) -> None:
        self.live.pop(id(incident), None)
        if self._by_cause.get(incident.cause) is incident:
            del self._by_cause[incident.cause]
            self._partitions.pop(incident.cause, None)
        for key in incident.troubles:
            if self._incident_by_key.get(key) is incident:
                del self._incident_by_key[key]

    def restore(self, incident: Incident, now: float) -> None:
        self.live[id(incident)] = self._by_cause[incident.cause] = incident
        if incident.cause.scope == "apart":
            self._partitions[incident.cause] = incident
        for key, trouble in incident.troubles.items():
            # The same link or node can appear in several restored incidents. If the problem is still active in an
            # incident that was restored earlier, `_incident_by_key` must keep pointing to that incident.
            if self.active_trouble(key) is None:
                self._incident_by_key[key] = incident
            self._locate(trouble, now)

    def locate_restored(self, restored_at: float, now: float) -> None:
        """Find the sites of the restored problems, which are unknown until the nodes' messages have arrived."""
        for incident in self.live.values():
            for trouble in incident.troubles.values():
                if trouble.detected_at <= restored_at and self._incident_by_key.get(trouble.key) is incident:
                    self.scopes.remove(trouble)
                    self._locate(trouble, now)

    def _locate(self, trouble: Trouble, now: float) -> None:
        self.scopes.add(trouble, now, explained=True)
        if trouble.ended_at is not None:
            self.scopes.remove(trouble)

    # --- assigning troubles to incidents -----------------------------------------------------------------------------

    def assign(self, new_troubles: list[Trouble], now: float, at: float, *, released: bool = False) -> None:
        new_troubles.sort(key=lambda trouble: KIND_ORDER.index(trouble.key[0]))
        unplaced = {trouble.key: trouble for trouble in new_troubles}
        for trouble in new_troubles:
            kind, subject = trouble.key
            if kind == "liveness":
                state = self._fleet.nodes.get(subject)
                if state is not None and state.report_at is not None:
                    trouble.started_at = min(trouble.started_at, state.report_at)
            first = next(self._possible_causes(trouble, unplaced), None) if kind in ("link", "load") else None
            self.scopes.add(trouble, now, explained=first is not None and first[1] in ("silent node", "busy node"))
        for trouble in new_troubles:
            if trouble.key in unplaced:
                recovering = None if released else self._recovering_incident(trouble, now)
                incident = self._choose_incident(trouble, unplaced, recovering, now, at)
                if trouble.key in unplaced:
                    self._move(unplaced.pop(trouble.key), incident, at)
            incident = self._incident_by_key[trouble.key]
            if trouble.key[0] == "liveness" and incident.is_cause(trouble):
                self._absorb_consequences(trouble, incident, at)
            elif trouble.key[0] == "load":
                self._absorb_overloaded(trouble, incident, at)
            elif trouble.key[0] == "machine":
                self._absorb_effects(trouble, at)
        self._widen_blame(new_troubles, now, at)
        if not released:
            self._move_witness_links(now, at)
            self._review_blame(now, at)
        self._detect_partitions({trouble.key for trouble in new_troubles if trouble.key[0] == "link"}, now, at)
        quorum = self.active_trouble(("quorum", self._fleet.config.fleet))
        if quorum is not None and now - quorum.detected_at <= _QUORUM_SETTLE_S:
            self._reassign_quorum(quorum, now, at)

    def release(self, source: Incident, troubles: list[Trouble], now: float, at: float) -> None:
        """Remove problems from the incident `source`, because they continue although their cause has ended.

        The problems are then assigned to incidents as if they were new.
        """
        for trouble in troubles:
            self.scopes.remove(trouble)
            source.remove_trouble(trouble.key, belonged=True)
            del self._incident_by_key[trouble.key]
            trouble.because, trouble.detected_at = "", now
        self.assign(troubles, now, at, released=True)
        if not source.record.id and source.acted:
            source.acted, self._incident_by_key[troubles[0].key].acted = False, True
        if released := [_name(trouble) for trouble in troubles if self._incident_by_key[trouble.key] is not source]:
            source.add_event(IncidentEvent.RELEASED, at, detail=join_limited(released))

    def has_new_cause(self, trouble: Trouble) -> bool:
        """Return whether a problem that has come back has a different cause than last time."""
        incident = self._incident_by_key[trouble.key]
        # A link that had recovered stays in its incident when that is merged, or gets another cause.
        is_stray = trouble.key[0] == incident.cause.kind == "link" and not (
            trouble.because or incident.is_cause(trouble)
        )
        if is_stray or incident.no_longer_explains(trouble):
            return True
        return any(
            self._incident_by_key[key] is not incident
            for key, because in self._possible_causes(trouble)
            if because == "silent node"
        )

    def on_changed(self, trouble: Trouble, now: float, at: float) -> None:
        """Reconsider which incident a problem belongs to, after the problem's state changed."""
        if trouble.ended_at is not None or not trouble.counted:
            trouble.ended_at = None
            self.scopes.remove(trouble)
            self._count_again(trouble, now, at)
        if trouble.key[0] == "quorum":
            trouble.previous_detected_at, trouble.detected_at = trouble.detected_at, now
            self._reassign_quorum(trouble, now, at)
        elif trouble.key[0] == "liveness" and self._incident_by_key[trouble.key].is_cause(trouble):
            self._absorb_consequences(trouble, self._incident_by_key[trouble.key], at)
        elif trouble.key[0] == "liveness" and trouble.state != "cut off":
            # Until now, the node had only lost its connection to the controller, which bad links can explain. Now the
            # node is down or its agent has stopped. Bad links cannot explain that, so look for a new cause.
            source = self._incident_by_key[trouble.key]
            self.release(source, [trouble], now, at)
            if (
                id(source) in self.live
                and source.cause[:3] == ("link", "node", trouble.key[1])
                and trouble.state != "offline"
            ):
                self._merge(source, self._incident_by_key[trouble.key], at, whole=True)
        elif trouble.has_busy_end:
            busy = next((key for key, because in self._possible_causes(trouble) if because == "busy node"), None)
            if busy is not None and self._incident_by_key[busy] is not self._incident_by_key[trouble.key]:
                self._move_to_busy_node(trouble, self._incident_by_key[busy], at)

    def _count_again(self, trouble: Trouble, now: float, at: float) -> None:
        """Count a problem that has returned. A link may be part of a wider failure this time."""
        incident = self._incident_by_key[trouble.key]
        is_evidence = incident.cause.kind == "link" and incident.cause.scope != "fleet" and incident.is_cause(trouble)
        self.scopes.add(trouble, now, explained=not is_evidence)
        if is_evidence and (cause := self.scopes.cause(trouble)) is not None:
            keys = self.scopes.fresh(cause)
            if any(self._incident_by_key[key] is not incident for key in keys):
                self._gather(cause, keys, {}, now, at)
        self._widen_blame([trouble], now, at)

    def _widen_blame(self, troubles: Iterable[Trouble], now: float, at: float) -> None:
        """Blame a site or the fleet if a silent node's links were the last ones there that still worked."""
        explained = (each for each in troubles if each.key[0] == "link" and each.because == "silent node")
        for cause in self.scopes.completed_by(explained):
            self._gather(cause, self.scopes.fresh(cause), {}, now, at)

    def on_cause_found(self, quorum: Trouble, now: float, at: float) -> None:
        """Move etcd's quorum problem to the incident that caused it. Call this when a new cause is reported."""
        self._reassign_quorum(quorum, now, at)

    def on_ended(self, trouble: Trouble, at: float) -> None:
        """Handle the end of a problem.

        When a node or pair recovers, other problems in its incident may continue. A wider outage may explain those
        problems, for example an overlay that is dead everywhere. In that case, move the problems to the incident of the
        wider outage.
        """
        self.scopes.remove(trouble)
        incident = self._incident_by_key[trouble.key]
        cause = incident.cause
        if cause.kind == "link" and cause.scope in ("node", "site") and not cause.path:
            # Once only one path is left, its links may fail merely because that path is down everywhere.
            if not blame.only_path(_active_causes(incident)):
                return
        elif (cause.kind, cause.scope) == ("link", "pair"):
            if self.scopes.has_failed(cause):
                return
        elif (cause.kind, cause.scope) != ("liveness", "node") or not incident.is_cause(trouble):
            return
        self._move_to_wider(incident, at)

    def on_seen_again(self, link: Trouble, at: float) -> None:
        """Reconsider a link that had an incident of its own only because nobody could see it."""
        if (incident := self._incident_by_key[link.key]).cause[:2] == ("link", "pair"):
            self._rejoin_wider(incident, at)

    def _rejoin_wider(self, incident: Incident, at: float) -> bool:
        """Merge the incident into that of a wider outage which explains all of its links. Return whether one does."""
        wider = {self._wider_incident(link, exclude=incident) for link in _active_causes(incident)}
        if len(wider) != 1 or (target := wider.pop()) is None or not target.is_open:
            return False
        self._merge(incident, target, at, whole=True)
        return True

    def _move_to_wider(self, incident: Incident, at: float) -> None:
        """Move each ongoing problem of `incident` to the incident of a wider outage, if such an outage explains it.

        An example of a wider outage is the failure of a whole site.
        """
        for trouble in incident.active_troubles():
            wider = self._wider_incident(trouble, exclude=incident) if trouble.key[0] in ("link", "load") else None
            if trouble.relays:
                # The node that this incident is about may be back, while the link's relay or one of its ends is still
                # silent. The link's problem then belongs to the incident of the silent node.
                silent = self._silent_nodes((*parse_link(trouble.key[1])[0], *trouble.relays), ())
                wider = next(
                    (self._incident_by_key[key] for key, _ in silent if self._incident_by_key[key] is not incident),
                    wider,
                )
            if wider is not None and wider.record.state == "open":
                self._move(trouble, wider, at)

    def _choose_incident(
        self, trouble: Trouble, unplaced: dict[Key, Trouble], recovering: Incident | None, now: float, at: float
    ) -> Incident:
        for key, because in self._possible_causes(trouble, unplaced):
            incident = self._incident_by_key.get(key)
            if incident is not None:
                trouble.because = because
                return incident
        cause = self.scopes.cause(trouble)
        if cause is not None and (recovering is None or cause.scope not in ("pair", "node")):
            return self._gather(cause, self.scopes.fresh(cause), unplaced, now, at)
        return self._wider_incident(trouble) or recovering or self._get_or_create(own_cause(trouble.key), now, at)

    def _recovering_incident(self, trouble: Trouble, now: float) -> Incident | None:
        """If an end or relay of the link has just come back after an outage, return that outage's open incident.

        Otherwise return None. The paths of a returning node recover one by one and may flap, which is still part of the
        same outage.
        """
        for node in (*parse_link(trouble.key[1])[0], *trouble.relays) if trouble.key[0] in ("link", "stuck") else ():
            incident = self._incident_by_key.get(("liveness", node))
            outage = incident.troubles[("liveness", node)] if incident is not None else None
            if (
                incident is not None
                and outage is not None
                and outage.ended_at is not None
                and incident.record.state == "open"
            ):
                return incident if now - outage.ended_at <= _RECONNECT_GRACE_S else None
        return None

    def _wider_incident(self, trouble: Trouble, exclude: Incident | None = None) -> Incident | None:
        """Return the incident of a larger outage that includes this problem, such as the failure of a site, or None."""
        for scope in trouble.scopes:
            wider = self._by_cause.get(scope)
            if wider is not None and wider is not exclude and self._can_join(trouble, wider):
                return wider
        matching = (
            incident
            for cause, incident in self._partitions.items()
            if cause.separates(trouble.key) and incident is not exclude
        )
        return next(matching, None)

    def _can_join(self, trouble: Trouble, wider: Incident) -> bool:
        """Keep the cluster's problems out of an older outage of monitored nodes, where they would be overlooked."""
        scopes = self.scopes
        if not (scopes.has_failed(wider.cause) and scopes.admits(wider.cause, trouble)):
            return False
        is_foreign = bool(wider.troubles) and not any(map(scopes.concerns_cluster, wider.troubles.values()))
        return wider.cause.scope == "node" or not (is_foreign and scopes.concerns_cluster(trouble))

    # --- dependencies between troubles -------------------------------------------------------------------------------

    def _possible_causes(self, trouble: Trouble, unplaced: Collection[Key] = ()) -> Iterator[tuple[Key, Because]]:
        """Yield the possible causes of a problem as (key, reason), most likely first.

        `unplaced` holds the problems that began at the same time and have no incident yet.
        """
        kind, subject = trouble.key
        # A pair that cannot fail over stays with its links.
        if kind != "stuck" and (direct := trouble.rated.cause) and (self.active_trouble(direct) or direct in unplaced):
            yield direct, "silent node" if direct[0] == "liveness" else "bad path"
        if kind == "quorum":
            yield from self._quorum_causes(trouble)
        elif kind == "link":
            ends = parse_link(subject)[0]
            if trouble.has_busy_end:
                yield from (
                    (key, "busy node") for node in ends if self.active_trouble(key := ("load", node)) is not None
                )
            gone = (node for node in ends if node not in self._fleet.nodes or self._fleet.nodes[node].agent_gap is None)
            yield from self._silent_nodes((*gone, *trouble.relays), unplaced)
        elif kind == "stuck":
            pair, _ = parse_link(subject)
            yield from self._troubled_links((self._failover.intent(self._fleet, pair).path, ""), pair)
            yield from self._silent_nodes(pair, unplaced)
        elif kind == "load":
            yield from self._silent_nodes((subject,), unplaced)
            yield from self._load_causes(trouble)
        elif trouble.state == "cut off":
            # The node has lost its connection to the controller. Its failed links count as the cause only if their
            # incident is about this node, or about a larger outage such as a whole site. Links whose incident is about
            # a single pair, or about another node, do not explain the lost connection.
            for key, because in self._troubled_links(("",), *self._fleet.pairs_of(subject)):
                cause = self._incident_by_key[key].cause
                if cause.kind == "link" and (cause.scope not in ("pair", "node") or cause.target == subject):
                    yield key, because
        elif kind in ("machine", "kubelet"):
            yield from self._machine_causes(trouble)

    def _machine_troubles(self, node: str) -> list[Trouble]:
        """Return the node's ongoing faults, and the problem of its Kubernetes Node."""
        keys = (key for key in self._incident_by_key if key[0] in ("machine", "kubelet") and node in nodes_of(key))
        return list(filter(None, map(self.active_trouble, keys)))

    def _machine_causes(self, trouble: Trouble) -> Iterator[tuple[Key, Because]]:
        load = self.active_trouble(("load", trouble.subject))
        if load is not None and machine_causes.is_heat(trouble) and self._incident_by_key[load.key].is_unanswered:
            yield load.key, "load"
        for cause in self._machine_troubles(trouble.subject):
            if machine_causes.can_cause(cause, trouble) and self._incident_by_key[cause.key].is_unanswered:
                yield cause.key, "machine fault"
        for key in ((kind, node) for kind in ("liveness", "kubelet") for node in machine_causes.lost_nodes(trouble)):
            if self.active_trouble(key) is not None and self._incident_by_key[key].is_unanswered:
                yield key, "silent node" if key[0] == "liveness" else "machine fault"
        node = self._fleet.nodes.get(trouble.subject)
        if trouble.state == BROKEN_TAILSCALE and node and node.report and node.report.tailscale:
            for key, because in self._troubled_links(
                (node.report.tailscale.path,), *self._fleet.pairs_of(trouble.subject)
            ):
                incident = self._incident_by_key[key]
                is_own = incident.cause.kind == "link" and trouble.subject in incident.cause.target.split("--")
                if is_own and incident.is_unanswered and machine_causes.has_cut_link(trouble, incident.troubles[key]):
                    yield key, because
        if machine_causes.may_follow_tailscaled(trouble):
            for key, because in self._troubled_links(("",), *self._fleet.pairs_of(trouble.subject)):
                incident = self._incident_by_key[key]
                link = incident.troubles[key]
                # The result of a repair is sent even for an acknowledged incident.
                is_repairing = incident.record.state == "open" and trouble.subject in awaiting_restart(link.facts)
                if machine_causes.follows_tailscaled(link, trouble) and (incident.is_unanswered or is_repairing):
                    yield key, because

    def _silent_nodes(self, nodes: Iterable[str], unplaced: Collection[Key]) -> Iterator[tuple[Key, Because]]:
        for node in nodes:
            key = ("liveness", node)
            trouble = self.active_trouble(key)
            if (trouble is not None and trouble.state != "cloned") or key in unplaced:
                yield key, "silent node"

    def _troubled_links(self, paths: Iterable[str], *pairs: Pair) -> Iterator[tuple[Key, Because]]:
        """Yield the links of these pairs that currently have a problem. A path of "" matches every path."""
        for path in paths:
            for pair in pairs:
                for link_path in [path] if path else self._fleet.paths_of(pair):
                    key = ("link", f"{'--'.join(pair)}/{link_path}")
                    if self.active_trouble(key) is not None:
                        yield key, "bad path"

    def _load_causes(self, trouble: Trouble) -> Iterator[tuple[Key, Because]]:
        """Yield the earlier problems that can explain a node's high load.

        The candidates are problems with etcd's quorum and with the node's links. Yield nothing if the load comes only
        from processes that are unrelated to etcd, Kubernetes and the network.
        """
        node, facts = trouble.key[1], trouble.facts
        processes = facts.takers if isinstance(facts, LoadFacts) else ()
        cluster_work = any(map(_CLUSTER_PROCESSES.fullmatch, processes)) or (
            isinstance(facts, LoadFacts) and "retransmits" in facts.kinds
        )
        if processes and not cluster_work:
            return
        keys: list[Key] = [("quorum", self._fleet.config.fleet)] if node in self._members() else []
        if cluster_work:
            keys += [key for key, _ in self._troubled_links(("",), *self._fleet.pairs_of(node))]
        candidates = []
        for key in keys:
            candidate = self.active_trouble(key)
            if candidate is None or candidate.has_busy_end or not self._can_cause(candidate, trouble.detected_at):
                continue
            lead_s = trouble.started_at - candidate.started_at
            if (0.0 if cluster_work else _LONG_BEFORE_S) <= lead_s <= _QUORUM_AFTER_S:
                candidates.append((candidate.started_at, key))
        yield from ((key, "extra work") for _, key in sorted(candidates))

    def _quorum_causes(self, trouble: Trouble) -> Iterator[tuple[Key, Because]]:
        """Yield the possible causes of an etcd quorum problem, most likely first.

        The candidates are the problems of the members that are missing from the quorum. If no member is missing, or the
        leader keeps changing ("churning"), the problems of all members are candidates. They are sorted by these rules:

        1. Recent problems come before a member that has been silent for a long time.
        2. If the quorum has changed state before, problems that began after that earlier change come first.
        3. Dead nodes come before problems with links or load.
        4. Earlier problems come before later ones.

        Yield nothing for an etcd alarm or a certificate problem, because no other problem can cause these.
        """
        if isinstance(trouble.facts, QuorumFacts) and trouble.facts.alone:
            return
        members = sorted(self._members())
        missing = self._missing() if trouble.state != "churning" else frozenset()
        concerned = missing or frozenset(members)
        keys: list[Key] = [(kind, node) for node in members if node in concerned for kind in ("liveness", "load")]
        faults = (fault for node in sorted(missing) for fault in self._machine_troubles(node))
        keys += [fault.key for fault in faults if machine_causes.can_stop_etcd(fault)]
        pairs = [(a, b) for index, a in enumerate(members) for b in members[index + 1 :]]
        keys += [
            key for key, _ in self._troubled_links(("",), *(pair for pair in pairs if not concerned.isdisjoint(pair)))
        ]
        troubles = [
            each for each in map(self.active_trouble, keys) if each and self._can_cause(each, trouble.detected_at)
        ]
        earliest = trouble.detected_at - _QUORUM_AFTER_S
        # Each candidate comes with whether it is recent, and whether its member is dead.
        candidates = [(each, each.started_at >= earliest, each.key[0] == "liveness") for each in troubles]
        for node in trouble.facts.oom_killed if isinstance(trouble.facts, QuorumFacts) else ():
            killers = filter(machine_causes.is_out_of_memory, self._machine_troubles(node))
            candidates += [(each, True, True) for each in killers]
        ranked = sorted(
            (not is_recent, each.started_at <= trouble.previous_detected_at, not is_dead, each.started_at, each.key)
            for each, is_recent, is_dead in candidates
            if is_recent or is_dead
        )
        # High load on the surviving members is expected when others are dead, so it is not the cause.
        has_failure = any(key[0] in ("liveness", "machine") for *_, key in ranked)
        yield from ((key, "etcd member") for *_, key in ranked if not (has_failure and key[0] == "load"))

    def _can_cause(self, trouble: Trouble, now: float) -> bool:
        """Return whether this problem is serious enough to cause high load or an etcd quorum problem.

        Only link problems can be too minor. An unusable link is always serious enough. A slow or lossy link is serious
        enough if it carries traffic now, or may have carried traffic recently.
        """
        if trouble.key[0] != "link" or trouble.state in UNUSABLE:
            return True
        pair, path = parse_link(trouble.key[1])
        intent = self._failover.intent(self._fleet, pair)
        is_harmless = trouble.state in _HARMLESS or trouble.because == "busy node"
        return not is_harmless and (path == intent.path or now - intent.since <= _QUORUM_AFTER_S)

    # --- moving troubles between incidents ---------------------------------------------------------------------------

    def _get_or_create(self, cause: IncidentCause, now: float, at: float) -> Incident:
        incident = self._by_cause.get(cause)
        if incident is None:
            incident = self._by_cause[cause] = Incident(cause, now, at)
            self.live[id(incident)] = incident
            if cause.scope == "apart":
                self._partitions[cause] = incident
        return incident

    def _move(self, trouble: Trouble, target: Incident, at: float, *, belonged: bool = False) -> None:
        """Move a problem to the incident `target`.

        Pass `belonged=True` if the problem really was part of its old incident until now. The old incident then keeps
        the record of its worst state, which may include this problem.
        """
        source = self._incident_by_key.get(trouble.key)
        if source is not None:
            source.remove_trouble(trouble.key, belonged=belonged)
        self._incident_by_key[trouble.key] = target
        target.add_trouble(trouble)
        if source is None:
            target.add_verdict_step(trouble, at)

    def _detect_partitions(self, new: set[Key], now: float, at: float) -> None:
        """Check whether the newly failed links, together with other recently failed links, form a network partition."""
        fresh = self.scopes.fresh(IncidentCause("link", "fleet")) if new else []
        incidents = {key: self._incident_by_key[key] for key in fresh if key in self._incident_by_key}
        narrow = {
            key: incident
            for key, incident in incidents.items()
            if incident.cause[:2] in (("link", "pair"), ("link", "apart"))
        }
        recent = {
            id(incident)
            for key, incident in narrow.items()
            if now - incident.troubles[key].detected_at <= _PARTITION_WINDOW_S
        }
        dead = [key for key, incident in narrow.items() if id(incident) in recent]
        if not 1 < len(dead) <= _MAX_PARTITION_LINKS:
            return
        for cause, keys in partitions.find_partitions(self._fleet, dead, self._is_connected):
            involved = {
                id(incident): incident for key in keys if (incident := self._incident_by_key.get(key)) is not None
            }
            max_links = max(
                sum(trouble.key[0] == "link" for trouble in incident.active_troubles())
                for incident in involved.values()
            )
            if not new.isdisjoint(keys) and len(keys) > max_links:
                self._gather(cause, keys, {}, now, at)

    def _is_connected(self, pair: Pair, path: str) -> bool:
        """Return whether the pair's ends can reach each other over `path`, or over any path if `path` is ""."""
        paths = self._fleet.paths_of(pair)
        troubles = [
            self.active_trouble(("link", f"{'--'.join(pair)}/{link_path}"))
            for link_path in paths
            if path in ("", link_path)
        ]
        return any(trouble is None or trouble.state not in UNUSABLE for trouble in troubles)

    def _gather(
        self, cause: IncidentCause, keys: Iterable[Key], unplaced: dict[Key, Trouble], now: float, at: float
    ) -> Incident:
        """Move the problems in `keys`, which began together, to the incident for `cause`, and return that incident."""
        target = self._get_or_create(cause, now, at)
        sources: dict[int, Incident] = {}
        for key in keys:
            source = self._incident_by_key.get(key)
            if not self.scopes.admits(cause, unplaced[key] if source is None else source.troubles[key]):
                continue
            if source is None:
                self._move(unplaced.pop(key), target, at)
            elif source is not target and not witness_links.stays(source.troubles[key], source, cause):
                if now - source.troubles[key].detected_at <= _BEFORE_LAST_REPORT_S:
                    self._weakened[id(source)] = source
                self._move(source.troubles[key], target, at)
                sources[id(source)] = source
        for source in sources.values():
            self._merge(source, target, at)
        return target

    def _reassign_quorum(self, quorum: Trouble, now: float, at: float) -> None:
        """Move etcd's quorum problem to another incident, if that incident now explains the problem better.

        Call this when the quorum's state has changed, or when a possible cause has appeared. The problem stays in its
        incident if the incident still explains the problem and nothing new has failed. If the quorum is lost after the
        incident's cause has ended, the quorum problem gets its own incident.

        When the problem moves, the old incident normally keeps the title and severity of its worst state. They are
        cleared only if the problem never belonged in the old incident.
        """
        incident, causes = self._incident_by_key[quorum.key], [key for key, _ in self._quorum_causes(quorum)]
        if causes:
            better, first = self._incident_by_key[causes[0]], self.active_trouble(causes[0])
            # Find out whether the cause is newer than the quorum's previous state. For a dead node, compare
            # `detected_at`, because `started_at` is set back to the time of the node's last report.
            since = None if first is None else first.detected_at if causes[0][0] == "liveness" else first.started_at
            is_new = since is not None and since > quorum.previous_detected_at
            if better is incident or not (is_new or all(self._incident_by_key[key] is not incident for key in causes)):
                return
            quorum.because = "etcd member"
        elif quorum.state == "lost" and not any(map(incident.is_cause, incident.active_troubles())):
            better = self._get_or_create(own_cause(quorum.key), now, at)
            quorum.because = ""
        else:
            return
        belonged = quorum.previous_detected_at > -math.inf and (quorum.detected_at == now or quorum.state != "lost")
        self._move(quorum, better, at, belonged=belonged)
        if incident.cause.kind == "quorum":
            self._merge(incident, better, at)

    def _move_to_busy_node(self, trouble: Trouble, target: Incident, at: float) -> None:
        """Move a slow link's problem to the incident of the overloaded node at one end of the link."""
        source, trouble.because = self._incident_by_key[trouble.key], "busy node"
        self.scopes.mark_explained(trouble)
        self._move(trouble, target, at)
        if not source.active_troubles():
            self._merge(source, target, at)

    def _absorb_overloaded(self, load: Trouble, target: Incident, at: float) -> None:
        """Move a node's slow links into the incident of the node's load spike.

        The links may have become slow before the controller detected the spike.
        """
        for pair in self._fleet.pairs_of(load.key[1]):
            for path in self._fleet.paths_of(pair):
                trouble = self.active_trouble(("link", f"{'--'.join(pair)}/{path}"))
                if trouble is not None and trouble.has_busy_end and self._incident_by_key[trouble.key] is not target:
                    self._move_to_busy_node(trouble, target, at)

    def _absorb_effects(self, cause: Trouble, at: float) -> None:
        """Merge the incidents of the faults that a machine's new fault explains into the incident of that fault."""
        target = self._incident_by_key[cause.key]
        for effect in self._machine_troubles(cause.subject):
            source = self._incident_by_key[effect.key]
            is_separate = source is not target and source.cause == own_cause(effect.key)
            if is_separate and source.is_unanswered and machine_causes.can_cause(cause, effect):
                effect.because = "machine fault"
                self._merge(source, target, at, whole=True)

    def _absorb_consequences(self, trouble: Trouble, target: Incident, at: float) -> None:
        """Move the problems that a silent node has caused into the node's incident.

        The controller can notice problems with the node's links and load before it notices that the node is silent.
        Those problems are in other incidents at first.
        """
        node = trouble.key[1]
        keys: list[Key] = [("load", node)]
        for pair in self._fleet.pairs_of(node):
            name = "--".join(pair)
            keys += [("link", f"{name}/{path}") for path in self._fleet.paths_of(pair)]
            keys.append(("stuck", name))
        fresh = self.scopes.fresh(IncidentCause("link", "node", node))
        keys += [key for key in fresh if node not in parse_link(key[1])[0]]  # the links that this node relayed
        sources: dict[int, Incident] = {}
        # A fault that began before the agent shut down was not caused by the shutdown, so it keeps its own incident.
        # If the node has not reported since this controller started, the time of the shutdown is unknown. Faults that
        # were detected shortly before the stopped agent was noticed then count as its consequences too.
        is_stopped, state = trouble.state == "offline", self._fleet.nodes.get(node)
        has_reported = state is not None and state.report_at is not None
        earliest = trouble.started_at - (0.0 if is_stopped and has_reported else _BEFORE_LAST_REPORT_S)
        for key in keys:
            consequence, source = self.active_trouble(key), self._incident_by_key.get(key)
            if consequence is None or source is None or source is target or source.cause.kind == "liveness":
                continue
            # A wider fault, such as an outage of the whole overlay, keeps the links that the node itself saw fail.
            is_wider = source.cause.kind == "link" and node not in source.cause.target.split("--")
            since = trouble.started_at if is_wider and has_reported and source.is_cause(consequence) else earliest
            if consequence.detected_at >= since and not consequence.rated.isolated:
                consequence.because = "silent node"
                self.scopes.mark_explained(consequence)
                self._move(consequence, target, at)
                sources[id(source)] = source
        for source in sources.values():
            cause = source.cause
            whole = not is_stopped and cause.scope in ("pair", "node") and node in cause.target.split("--")
            self._weakened[id(source)] = source
            self._merge(source, target, at, whole=whole)

    def _move_witness_links(self, now: float, at: float) -> None:
        for source in list(self.live.values()):
            target = None
            for link, cause in list(
                witness_links.find_misplaced(source, self.scopes, self._by_cause, self.incident_for, now)
            ):
                target = self._get_or_create(cause, now, at)
                link.because = "silent node" if cause.kind == "liveness" else ""
                self._move(link, target, at, belonged=True)
            if target is not None and (not source.troubles or source.cause.kind == target.cause.kind == "link"):
                self._merge(source, target, at)

    def _review_blame(self, now: float, at: float) -> None:
        """Correct the incidents that blame a node, a site or the fleet without enough evidence."""
        verdicts = self._failover.links.verdicts
        weakened, self._weakened = self._weakened, {}
        for incident in filter(self._blames_a_place, weakened.values()):
            cause = incident.cause._replace(path=blame.only_path(filter(incident.is_cause, incident.troubles.values())))
            if cause not in self._by_cause:
                self._change_cause(incident, cause)
            if cause.path and self._rejoin_wider(incident, at):
                continue
            moved_out = filter(None, map(self.active_trouble, incident.moved_out))
            is_ambiguous = blame.rests_on_one_pair(incident, moved_out, self._fleet)
            if is_ambiguous or blame.is_contradicted(incident, self.scopes, verdicts):
                self._narrow(incident, now, at)
        if now < self._review_at:
            return
        doubted, self._doubted, self._review_at = self._doubted, [], now + _BLAME_REVIEW_S
        for incident in filter(self._blames_a_place, list(self.live.values())):
            if blame.is_contradicted(incident, self.scopes, verdicts):
                self._doubted.append(incident)
                if incident in doubted:
                    self._narrow(incident, now, at)

    def _blames_a_place(self, incident: Incident) -> bool:
        is_current = self._by_cause.get(incident.cause) is incident and blame.blames_a_place(incident.cause)
        return is_current and bool(_active_causes(incident))

    def _narrow(self, incident: Incident, now: float, at: float) -> None:
        """Replace an incident's cause, which has proved wrong, with a smaller place or with the failing pairs.

        If its links have several causes, the incident keeps the cause of the oldest link.
        """
        links = sorted(_active_causes(incident), key=lambda link: link.detected_at)
        causes = {}
        for link in links:
            wider = self._wider_incident(link, exclude=incident)
            cause = wider.cause if wider is not None else self.scopes.cause(link)
            if cause is not None and cause != incident.cause:
                causes[link] = cause
        if rest := [link for link in links if link not in causes]:
            shared = blame.cause_for_pairs(rest)
            causes |= {link: shared or own_cause(link.key) for link in rest}
        if kept := next((causes[link] for link in links if causes[link] not in self._by_cause), None):
            self._change_cause(incident, kept)
        for link in links:
            if causes[link] != kept:
                self._move(link, self._get_or_create(causes[link], now, at), at)
        if kept is None:
            self._merge(incident, self._by_cause[causes[links[0]]], at)

    def _change_cause(self, incident: Incident, cause: IncidentCause) -> None:
        self._by_cause[cause] = self._by_cause.pop(incident.cause)
        if cause.scope == "apart":
            self._partitions[cause] = incident
        incident.narrow(cause)

    def _merge(self, source: Incident, target: Incident, at: float, *, whole: bool = False) -> None:
        """Merge the incident `source` into `target`, if `source` no longer has a cause of its own.

        That is the case when the problems that caused `source` have ended or have moved to another incident. If `whole`
        is true, merge in any case.
        """
        # A node's outage stays a separate incident even after the node is back. It is not merged into a later incident
        # about the node's links, unless `whole` is true.
        is_outage = source.cause.kind == "liveness"
        if not whole and any(
            source.is_cause(trouble) and (is_outage or trouble.ended_at is None) for trouble in source.troubles.values()
        ):
            return
        if not whole and witness_links.are_unrelated(source, target, self.scopes):
            return
        for trouble in list(source.troubles.values()):
            if self._incident_by_key.get(trouble.key) is source:
                self.scopes.mark_explained(trouble)
                self._move(trouble, target, at)
        self.drop(source)
        opened_at = min(target.record.at, source.record.at)
        target.opened = min(target.opened, source.opened)
        target.since = min(target.since, source.since)
        target.moved |= source.moved
        target.acted = target.acted or source.acted
        if source.record.id == 0:
            target.adopt_steps(source)
        elif target.record.id == 0 and source.is_open:
            # Keep the ID of `source`, because operators already know the incident by that number.
            target.take_over(source)
            target.add_event(IncidentEvent.EXPLAINED, at, detail=source.record.title)
        else:
            target.add_event(
                IncidentEvent.MERGED, at, source.record.worst, who=str(source.record.id), detail=source.record.title
            )
            self.merged.append((source, target))
        # `at` and `opened` must be the same moment, because all times of day are derived from them.
        target.record.at = opened_at


def _active_causes(incident: Incident) -> list[Trouble]:
    return list(filter(incident.is_cause, incident.active_troubles()))


def _name(trouble: Trouble) -> str:
    return trouble.fault.brief if trouble.fault is not None else subject_label(trouble.subject)
