"""Test helpers: a fleet on a virtual clock whose scripted faults feed the real detectors and incident logic."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import cache
from itertools import combinations

from vagus_controller.config import FailoverConfig
from vagus_controller.core.assessment.conditions import Conditions
from vagus_controller.core.assessment.problem import classify_verdict
from vagus_controller.core.assessment.rating import Assessor
from vagus_controller.core.detect.kubernetes.detector import KubernetesDetector
from vagus_controller.core.detect.link.detector import LinkDetector
from vagus_controller.core.detect.liveness.detector import LivenessDetector
from vagus_controller.core.detect.load.detector import LoadDetector
from vagus_controller.core.detect.machine.detector import MachineDetector
from vagus_controller.core.detect.quorum.detector import QuorumDetector
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.failover.decision import Decision, Situation
from vagus_controller.core.failover.policy import FailoverPolicy
from vagus_controller.core.fleet.fleet import Pair
from vagus_controller.core.incidents.lifecycle import Incidents
from vagus_controller.models.records import IncidentView, LedgerEntry, Severity
from vagus_lab.offline import messages as build
from vagus_protocol.messages import Etcd, Link, PeerOffer, Stalls, Throttling, Unprotected, Unwritten

TICK_S = 0.5
REPORT_INTERVAL_S = 2.0
WALL = 1_900_000_000.0
CITIES = {"austin": ("austin-1", "austin-2"), "tokyo": ("tokyo-1", "tokyo-2"), "berlin": ("berlin-1", "berlin-2")}
# Cache the functions that build messages. Messages are immutable, and a test sends the same few many times.
_link, _system, _member = cache(build.link), cache(build.system), cache(build.member)


def incident_code(view: IncidentView) -> str:
    """Return a short string with an incident's cause and consequences.

    Tests compare this string instead of the incident's title, so that rewording a title breaks no test.
    """
    cause = view.cause
    location = "/".join(item for item in (cause.target or ("" if cause.kind == "quorum" else "*"), cause.path) if item)
    ongoing = [item for item in view.troubles if not item.over] or view.troubles
    quorum = [item.state for item in ongoing if item.kind == "quorum" and cause.kind != "quorum"]
    stuck = sum(item.state == "stuck" for item in ongoing) if cause.kind == "link" else 0
    consequences = [f"+ quorum {state}" for state in quorum] + [f"+ {stuck} stuck"] * bool(stuck)
    return " ".join(item for item in (cause.kind, location, cause.state, *consequences) if item)


_NOT_THROTTLED = Throttling()


class IncidentHarness:
    """A fleet whose nodes report every 2 s, and immediately when one of their links changes.

    `sites` maps each site to its nodes. `pairs` lists the nodes that are peers (default: all), and `members` the etcd
    members. Tests inject faults through these attributes:

        dead                   each (pair, path) that drops all packets
        sick                   the state, other than "up", that both ends report for a (pair, path)
        down                   nodes that are switched off
        mute                   nodes that cannot reach the broker
        stopped                agents that shut down cleanly
        busy                   nodes under high load
        throttling             nodes whose CPU is throttled, and why
        unwritten              nodes whose agent cannot write its state file, and why
        wifi                   nodes on Wi-Fi
        held                   how often per minute a pair's packets are delayed on all paths at once
        unfit                  pairs whose failover rehearsal (drill) failed
        alarms                 etcd's active alarms
    """

    def __init__(
        self, sites: dict[str, tuple[str, ...]], members: tuple[str, ...] = (), pairs: Iterable[Pair] | None = None
    ) -> None:
        self.site_of = {node: site for site, nodes in sites.items() for node in nodes}
        self.names = tuple(sorted(self.site_of))
        peer_pairs = list(pairs) if pairs is not None else list(combinations(self.names, 2))
        self.pairs = [(min(pair), max(pair)) for pair in peer_pairs]
        self.peers = {
            name: [peer for pair in self.pairs if name in pair for peer in pair if peer != name] for name in self.names
        }
        self.members = members
        self.dead: set[tuple[Pair, str]] = set()
        self.link_states: dict[tuple[Pair, str], str] = {}
        self.down: set[str] = set()
        self.mute: set[str] = set()
        self.stopped: set[str] = set()
        self.busy: set[str] = set()
        self.throttling: dict[str, Throttling] = {}
        self.unprotected: dict[str, tuple[Unprotected, ...] | None] = {}
        self.unwritten: dict[str, Unwritten] = {}
        self.wifi: set[str] = set()
        self.stall_counts: dict[Pair, tuple[int, int]] = {}
        self.etcd: dict[str, str] = {}
        self.unfit: dict[Pair, str] = {}
        self.alarms: tuple[str, ...] = ()
        self.term = 2
        self.unknown_for_s = 600.0
        self.fleet_harness = build.FleetHarness(*self.names)
        self.config = self.fleet_harness.config
        self.fleet = self.fleet_harness.fleet
        self.links = LinkDetector(self.config)
        self.failover = FailoverPolicy(FailoverConfig(), self.links)
        self.liveness = LivenessDetector(self.config)
        self.load = LoadDetector(self.config)
        self.machines = MachineDetector()
        self.quorum = QuorumDetector(self.config)
        self.last_id = 0
        self.verdicts: dict[tuple[str, str], Verdict] = {}
        self.published: list[IncidentView] = []
        self.incidents = self.new_incident_tracker()
        self._last_links: dict[str, tuple[Link, ...]] = {}
        self._seq = 0
        for name in self.names:
            self.fleet.on_presence(self.presence(name), self.now)
        self.run(20.0)

    def new_incident_tracker(self) -> Incidents:
        self.assessor = Assessor(self.fleet, self.failover)
        self.conditions = Conditions(self.fleet, self.failover, KubernetesDetector())
        return Incidents(
            self.fleet,
            self.failover,
            self.quorum.members,
            self.new_id,
            self.quorum.missing,
        )

    def new_id(self, above: int) -> int:
        self.last_id = max(self.last_id, above) + 1
        return self.last_id

    @property
    def now(self) -> float:
        return self.fleet_harness.now

    def presence(self, name: str):  # type: ignore[no-untyped-def]
        offers = tuple(PeerOffer(name=peer, addresses=(), paths=build.PATHS) for peer in self.peers[name])
        return build.presence(name, peers=offers, site=self.site_of[name], etcd_member=name in self.members)

    # --- faults and reports ------------------------------------------------------------------------------------------

    def cut(self, path: str, *nodes: str) -> None:
        """Cut all links over `path`, or only those with an end in `nodes`."""
        self.dead |= {(pair, path) for pair in self.pairs if not nodes or set(nodes) & set(pair)}

    def heal(self) -> None:
        for name in self.stopped:
            self.fleet.on_presence(self.presence(name), self.now)
        for faults in (self.dead, self.link_states, self.down, self.mute, self.stopped, self.busy, self.etcd):
            faults.clear()

    def stop(self, name: str) -> None:
        self.stopped.add(name)
        self.fleet.on_presence(build.goodbye(name), self.now)

    def _links(self, name: str) -> tuple[Link, ...]:
        links = []
        for peer in self.peers[name]:
            pair = (name, peer) if name < peer else (peer, name)
            for path in build.PATHS:
                silent = peer in self.down or peer in self.stopped or (pair, path) in self.dead
                state = "down" if silent else self.link_states.get((pair, path), "up")
                since_s = self.unknown_for_s if state == "unknown" else 0.0
                pinged = peer in self.stopped and peer not in self.down and (pair, path) not in self.dead
                reason = "no answer" if silent else ""
                links.append(_link(peer, path, state, reason=reason, since_s=since_s, pinged_s=2.0 if pinged else None))
        return tuple(links)

    def _send_reports(self) -> None:
        report_due = round((self.now - 100.0) / TICK_S) % round(REPORT_INTERVAL_S / TICK_S) == 0
        for name in self.names:
            if name in self.down or name in self.mute or name in self.stopped:
                continue
            links = self._links(name)
            if not report_due and links == self._last_links.get(name):
                continue
            self._last_links[name] = links
            self.fleet_harness.seq[name] += 1
            busy, flags = name in self.busy, self.throttling.get(name, _NOT_THROTTLED)
            report = build.report(
                name,
                self.fleet_harness.seq[name],
                links=links,
                system=_system(
                    runnable=40 if busy else 1,
                    blocked=0,
                    temperature_c=86.4 if flags.throttled and not flags.undervoltage else 55.0,
                    throttling=flags,
                    wifi="wlan0" if name in self.wifi else "",
                ),
                stalls=tuple(
                    Stalls(peer=pair[1 - pair.index(name)], count=counts[pair.index(name)], longest_s=2.0)
                    for pair, counts in self.stall_counts.items()
                    if name in pair
                ),
                unwritten=self.unwritten.get(name),
                unprotected=self.unprotected.get(name, ()),
                etcd=self._etcd(name) if name in self.members else None,
            )
            self.fleet.on_report(report, self.now)
            self.load.on_report(name, report, self.now)
            self.machines.on_report(name, report, self.now)

    def _etcd(self, name: str):  # type: ignore[no-untyped-def]
        others = [member for member in self.members if member != name]
        mode = self.etcd.get(name, "reads")
        if mode == "reads":
            return _member(name, *others, term=self.term, alarms=self.alarms)
        if mode == "stopped":
            return Etcd(answering=False, absence="gone", fault="refused")
        return _member(name, *others, read_s=None, read_error="timed out", leader_id="", term=self.term)

    # --- time ------------------------------------------------------------------------------------------------------

    def tick(self) -> list[IncidentView]:
        self.fleet_harness.advance(TICK_S)
        self._send_reports()
        observer = self.liveness.controller(self.fleet, self.now)
        if self.liveness.contact.wants_internet_check:
            self.fleet.online_at = self.now
        self.liveness.evaluate(self.fleet, self.now)
        self.links.evaluate(self.fleet, self.now)
        quorum = self.quorum.evaluate(self.fleet, self.now)
        verdicts = (
            observer,
            quorum,
            *self.liveness.updates,
            *self.load.pop_updates(),
            *self.machines.pop_updates(),
            *self.links.updates,
        )
        for verdict in verdicts:
            self.verdicts[verdict.key] = verdict
        self.decide()
        restored = self.incidents.pop_restored()
        self.machines.adopt(restored)
        conditions = self.conditions.evaluate(self.unfit, restored, self.now, self.assessor.current.unconfirmed)
        self.feed(*map(self.transform_verdict, verdicts), *conditions)
        changed = self.incidents.tick(self.now, WALL + self.now)
        self.published += changed
        return changed

    def feed(self, *verdicts: Verdict) -> None:
        """Pass verdicts to the assessment and the incidents, as the engine does."""
        self.assessor.update(verdicts, self.now)
        self.incidents.on_problems(
            self.assessor.pop_changes(verdicts), traffic_flows=self.assessor.current.traffic_flows
        )

    def transform_verdict(self, verdict: Verdict) -> Verdict:
        """Return the detector's result unchanged. Subclasses can override this to alter it."""
        return verdict

    def decide(self) -> None:
        """Run the failover policy, and confirm every move immediately, without the usual test by both ends."""
        situation = Situation(
            controller=self.liveness.controller(self.fleet, self.now),
            quorum=self.quorum._verdict or next(iter(self.verdicts.values())),
            quorum_lost_since=None,
            members=self.quorum.members(),
            paused=lambda _: None,
        )
        pairs = dict.fromkeys((*self.links.checked, *self.failover.due(self.fleet)))
        for decision in self.failover.evaluate(self.fleet, situation, self.now, list(pairs)):
            self._seq += 1
            if decision.moves:
                self.failover.record(decision, self.now)
                self.failover.confirm(decision.pair, self.now)
            self.incidents.responses.on_action(self.entry(decision), self.now)

    def entry(self, decision: Decision) -> LedgerEntry:
        return LedgerEntry(
            id=self._seq,
            at=WALL + self.now,
            who="vagus",
            action=decision.kind,
            subject="--".join(decision.pair),
            reason=decision.reason,
            evidence=decision.evidence,
            outcome="done at both ends" if decision.moves else "",
        )

    def run(self, seconds: float, after_tick: Callable[[], None] | None = None) -> None:
        for _ in range(round(seconds / TICK_S)):
            self.tick()
            if after_tick is not None:
                after_tick()

    def restart(self) -> None:
        """Restart the controller. It restores its saved incidents and relearns everything else from the reports."""
        saved, occurrences = self.incidents.dump_state(self.now), self.incidents.occurrences.snapshot(self.now)
        self.links, self.liveness = LinkDetector(self.config), LivenessDetector(self.config)
        self.failover.links = self.links
        self.load, self.quorum = LoadDetector(self.config), QuorumDetector(self.config)
        trends, self.machines = self.machines.dump_state(self.now), MachineDetector()
        assert self.machines.restore(trends, self.now) == ""
        self.verdicts.clear()
        self.incidents = self.new_incident_tracker()
        self.incidents.occurrences.restore(occurrences, self.now)
        assert self.incidents.restore(saved, self.now) == ""

    # --- queries -----------------------------------------------------------------------------------------------------

    @property
    def open(self) -> tuple[IncidentView, ...]:
        return self.incidents.open(self.now)

    @property
    def titles(self) -> list[str]:
        return [view.title for view in self.open]

    @property
    def open_codes(self) -> list[str]:
        """The open incidents as sorted `incident_code` summaries."""
        return sorted(incident_code(view) for view in self.open)

    def only_incident(self) -> IncidentView:
        assert len(self.open) == 1, self.titles
        return self.open[0]

    def bad_verdicts(self) -> set[tuple[str, str]]:
        """Return the (kind, subject) of every node, link or quorum whose current state counts as a problem."""
        return {key for key, verdict in self.verdicts.items() if classify_verdict(verdict) == "bad"}

    def severities(self) -> dict[int, Severity]:
        return {view.id: view.severity for view in self.open}
