"""The controller's core, which makes all decisions and does no I/O.

The inputs are messages from the MQTT broker, the time, and operators' commands (see `commands.Commands`). All output
goes to an outbox, an object that the caller provides.

Each message updates the `Fleet`, the controller's model of the nodes and links. The detectors read that model and
produce verdicts. The failover policy then chooses each pair's path, and `leader` publishes the choices in `Desired`
messages. The assessment rates the verdicts by their effect. Its problems are grouped into incidents, and incidents
cause notifications.

The caller is the daemon, or a simulation in virtual time. The caller creates an `Engine` with an `IncidentOutbox`, and
then calls these methods:

- `restore` and `incidents.restore`, with the state that the previous run saved.
- `interrupted.add`, with the ledger entries that earlier runs left open.
- `on_session`, whenever the connection to the broker starts or ends.
- `on_message`, for every message that matches `topics.controller_subscriptions`, including the engine's own messages.
  An empty payload means that a retained message was cleared.
- `on_settled`, after each connect, once the broker has delivered all retained messages. The controller cannot become
  the leader before this call.
- `fleet.line.on_test`, every few seconds while `liveness.contact.wants_internet_check` is true, if it can check that.
- `tick`, every `TICK_S` seconds, even while the broker is not connected. It may first try `skip_tick` instead.
- `incidents.on_delivered` and `incidents.save`, after the caller has delivered a notification.

`now` is always monotonic time in seconds. Each call writes its output to the outbox before it returns. The engine uses
no clock and no randomness, so the same calls always produce the same output.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Collection, Mapping, Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from vagus_controller.config import Config
from vagus_controller.core import engine_text
from vagus_controller.core.absence import text as absence_text
from vagus_controller.core.absence.facts import SavedRun
from vagus_controller.core.absence.watch import AbsenceWatch
from vagus_controller.core.assessment.conditions import Conditions
from vagus_controller.core.assessment.kinds import NODE_CONDITIONS
from vagus_controller.core.assessment.problem import Assessment
from vagus_controller.core.assessment.rating import Assessor
from vagus_controller.core.assessment.reboots import CleanReboots
from vagus_controller.core.detect.certificates.detector import CertificateDetector
from vagus_controller.core.detect.kubernetes import text as kubernetes
from vagus_controller.core.detect.kubernetes.detector import KubernetesDetector
from vagus_controller.core.detect.link.detector import LinkDetector
from vagus_controller.core.detect.liveness.detector import LivenessDetector
from vagus_controller.core.detect.liveness.facts import LivenessState
from vagus_controller.core.detect.load.detector import LoadDetector
from vagus_controller.core.detect.machine.detector import MachineDetector
from vagus_controller.core.detect.quorum.detector import QuorumDetector
from vagus_controller.core.detect.store.detector import store_verdict
from vagus_controller.core.detect.store.facts import FileFault
from vagus_controller.core.detect.thresholds import Thresholds
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.downtime import Downtime
from vagus_controller.core.failover import pauses_text
from vagus_controller.core.failover.pauses import Pauses
from vagus_controller.core.failover.policy import FailoverPolicy, Intent, Pair, PolicyState, Situation
from vagus_controller.core.fleet import monitoring, rare_parts, restricted
from vagus_controller.core.fleet.event_limits import CLUSTER_RATE, MONITORED_RATE, EventLimits
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.fleet.local_health import LocalHealth
from vagus_controller.core.fleet.memory import NodeMemory
from vagus_controller.core.fleet.node import KnownNode
from vagus_controller.core.fleet.pair import ordered, parse_pair, subject
from vagus_controller.core.fleet.peering import PeerEvidence
from vagus_controller.core.incidents.account import Accountant
from vagus_controller.core.incidents.elections import count_elections
from vagus_controller.core.incidents.grace import GracePeriods
from vagus_controller.core.incidents.lifecycle import Incidents
from vagus_controller.core.incidents.tap import IncidentTap
from vagus_controller.core.leader.leader import Leader
from vagus_controller.core.moves.interrupted import InterruptedEntries
from vagus_controller.core.moves.plans import PlanRecord
from vagus_controller.core.notifications.manager import IncidentManager, IncidentOutbox
from vagus_controller.core.notifications.policy import NotificationPolicy
from vagus_controller.core.notifications.silences import without_checks
from vagus_controller.core.outbox import Outbox
from vagus_controller.core.skipping import Results
from vagus_controller.core.state import TICK_S
from vagus_controller.models.labels import use_labels
from vagus_controller.models.profiles import NodeProfile
from vagus_controller.models.records import DrillView, LastDrill, LedgerEntry, PlanView, RestartView, Severity
from vagus_controller.models.row_facts import EventFacts
from vagus_faults.observation import Surroundings
from vagus_protocol import topics
from vagus_protocol.codec import Rejected, decode
from vagus_protocol.messages import (
    ControllerPresence,
    Event,
    EventKind,
    LinkState,
    Mute,
    Observed,
    Orders,
    Presence,
    Report,
)
from vagus_protocol.tolerance import from_later_json

__all__ = ["TICK_S", "Engine", "Outbox", "next_tick"]

# If the engine is not called for this many seconds (six ticks), it assumes that the process was suspended. The next
# messages have then waited in a queue, so their content is out of date.
_SUSPEND_GAP_S: Final = 3.0
_READ_TIME_FACTOR, _MAX_READ_TIME_S = 3.0, 1.5


def next_tick(due: float, started: float, ended: float) -> float:
    """Return when the next tick should run.

    After a slow tick, wait three times as long as the tick took, but at most `_MAX_READ_TIME_S`. The controller reads
    incoming messages during this wait. Without the wait, each tick would work with older and older reports. A tick
    could then roll back a move although the move's confirmation is already waiting in the socket.
    """
    return max(due + TICK_S, ended + min(_READ_TIME_FACTOR * (ended - started), _MAX_READ_TIME_S))


class _EngineState(msgspec.Struct):
    """The state that must survive a restart.

    `orders` holds the pauses, and the batch of moves or the drill (failover rehearsal) that is in progress.
    `saved_monotonic` is the time of the save, on the same clock as `watching_since` and each intent's `since`.
    """

    epoch: int = 0
    intents: dict[str, Intent] = {}
    orders: Orders | None = None
    memory: PolicyState = PolicyState()
    drills: dict[str, LastDrill] = {}
    finished_drills: tuple[DrillView, ...] = ()
    plans: dict[int, PlanRecord] = {}
    nodes: dict[str, KnownNode] = {}
    manual_plans: tuple[PlanView, ...] = ()
    watching_since: float | None = None
    saved_monotonic: float | None = None
    saved_at: float | None = None
    run: SavedRun = SavedRun()


class Engine:
    def __init__(
        self,
        config: Config,
        fleet_key: bytes,
        session: str,
        outbox: IncidentOutbox,
        now: float,
        *,
        version: str = "",
        removed: Collection[str] = (),
        boot: str = "",
    ) -> None:
        """Create the controller's core.

        `session` is an ID that is unique to this run of the controller. The ID breaks the tie when two controllers
        claim the same epoch (the number of a leader's term).

        `removed` names the nodes that were removed from the fleet. The broker may still hold retained messages from
        those nodes.

        `boot` is the boot ID of the controller's machine, or "" if that is unknown.
        """
        self.config = config
        self.session = session
        self.removed = set(removed)
        self.fleet = Fleet(config, removed)
        self._memory = NodeMemory(self.fleet)
        self.pauses = Pauses()
        self.outbox: Outbox = IncidentTap(outbox, self._on_action)
        self.version = version
        # The release that each node's card has lost at a boot.
        self.lost_upgrades: dict[str, str] = {}
        # The release that each node has failed to install after missing its rollout.
        self.failed_upgrades: dict[str, str] = {}
        self.started = self._last_call_at = now
        # When this controller first ran. It knows of no move before then.
        self.watching_since = now
        self._downtime = Downtime()
        self._restored_at = now
        self._local_health = LocalHealth(now, TICK_S)
        self._thresholds = Thresholds(config.thresholds, self.fleet.site_of)
        self.liveness = LivenessDetector(config, self._is_in_window)
        self.links = LinkDetector(config, self._thresholds)
        self.failover = FailoverPolicy(config.failover, self.links)
        self.quorum = QuorumDetector(config)
        self.load = LoadDetector(config, self._thresholds)
        self.machines = MachineDetector(self._thresholds, config.health, self.fleet.site_of)
        self.cluster = KubernetesDetector()
        self.certificates = CertificateDetector(config.fleet, now)
        leader = self.leader = Leader(self, fleet_key, self._on_restart, self._on_checks_set)
        self.leadership, self.handover, self.keys = leader.leadership, leader.handover, leader.keys
        self.plans, self.drills, self.restarts = leader.plans, leader.drills, leader.restarts
        self.rosters, self.checks = leader.rosters, leader.checks
        # Bypass the incident tracker, which would take an old entry for a move that has just happened.
        self.interrupted = InterruptedEntries(self.fleet, self.failover, self.plans, outbox.outcome)
        self.fleet.was_monitored = self.rosters.peers.is_only_monitored
        self.fleet.is_frugal = self.rosters.peers.is_frugal
        self._conditions = Conditions(self.fleet, self.failover, self.cluster)
        self._assessor = Assessor(self.fleet, self.failover, CleanReboots(self.fleet, self.quorum, self.cluster))
        self._absence = AbsenceWatch(self.fleet, boot, outbox.save, now)
        self._grace = GracePeriods(self.fleet, self.quorum, self._absence, now)
        tracker = Incidents(
            self.fleet,
            self.failover,
            self.members,
            outbox.new_incident_id,
            self.quorum.missing,
            self._thresholds,
            lambda name: self._silences.cover(name, self._wall),
            self.machines,
            lambda at, name: self._silences.is_in_window(name, self._wall and self._wall - self._last_call_at + at),
        )
        notification_policy = NotificationPolicy(
            config.notify,
            self.failover.windows,
            self.fleet.site_of,
            config.fleet,
            config.http.url,
            config.http.ssh_tunnel(config.join),
            occurrences=tracker.occurrences,
        )
        self._silences = notification_policy.silences
        self.handover.read_mutes = lambda: without_checks(self._silences.mutes)
        self.incidents = IncidentManager(tracker, notification_policy, outbox)
        self.account: Accountant = Accountant(self, tracker, notification_policy.fixes_for)
        self._disk_verdict: Verdict | None = None
        self._restored_verdicts: tuple[Verdict, ...] = ()
        # Whether the last tick found everything as well as the tick before, and so skipped the assessment.
        self.is_resting = False
        # The fleet's `state_inputs` at the last tick, or None if the next tick must not be skipped.
        self._unchanged_since: object = None
        self._all_well: Results[None, bool] = Results()
        # The share of `history.max_mb` that the chart data uses, and whether its disk is short of space. The caller
        # keeps both up to date.
        self.history_used = 0.0
        self.history_lacks_space = False
        # The last link state that was written to the history, by (node, peer, path). Each state is stored with the
        # session ID of the agent that reported the state.
        self._recorded_link_states: dict[tuple[str, str, str], tuple[str, LinkState]] = {}
        self._event_limits = EventLimits()
        # The measurements that the caller should take for the history.
        self.arrivals: deque[rare_parts.Measurement] = deque(maxlen=rare_parts.MAX_ARRIVALS)
        self.observer = self.liveness.controller(self.fleet, now)
        self.quorum_verdict = self.quorum.evaluate(self.fleet, now)

    def reconfigure(self, config: Config) -> None:
        """Apply a changed configuration: alert thresholds, failover limits and notification channels.

        The controller keeps its identity, decisions and verdicts.
        """
        if config.thresholds != self.config.thresholds:
            self.incidents.tracker.thresholds_changed_at = self._last_call_at
        self.config = self.fleet.config = config
        self._thresholds.reconfigure(config.thresholds)
        self.machines.reconfigure(config.health)
        self.failover.reconfigure(config.failover)
        self.liveness.contact.blind_share = config.liveness.blind_share
        self.links.reconfigure(config.failover)
        self.load.reconfigure(config)
        self.incidents.policy.reconfigure(config.notify)
        self.leader.reconfigure(self._last_call_at)

    def set_profiles(self, profiles: Mapping[str, NodeProfile]) -> None:
        use_labels({node: profile.label for node, profile in profiles.items() if profile.label})
        before = {name: (state.profile.label, state.site) for name, state in self.fleet.nodes.items()}
        self.fleet.set_profiles(profiles)
        changed = {
            name for name, state in self.fleet.nodes.items() if before[name] != (state.profile.label, state.site)
        }
        if changed:
            self.machines.reword()
            self.incidents.tracker.on_profiles_changed(changed)
        self.rosters.peers.on_profiles_changed()

    def _on_checks_set(self) -> None:
        self.machines.reword()
        self._silences.set_checks(self.checks.options)

    def set_mutes(self, mutes: tuple[Mute, ...]) -> None:
        self._silences.set_mutes(mutes)

    # --- Saving and restoring state ----------------------------------------------------------------------------------

    def restore(self, saved: bytes, now: float, ran_at: float | None = None) -> str:
        """Restore the state that `dump_state` returned in a previous run, which ran until the Unix time `ran_at`.

        Return "" on success. If the state is corrupt, restore nothing and return the error.
        """
        try:
            state = from_later_json(saved, _EngineState)
        except msgspec.MsgspecError as error:
            return str(error)
        self.leadership.record_epoch(state.epoch)

        def rebased(moment: float | None) -> float:
            # Releases before 0.10 did not save their clock.
            return now if moment is None or state.saved_monotonic is None else moment + now - state.saved_monotonic

        for name, intent in state.intents.items():
            pair = parse_pair(name)
            if pair is not None:
                self.failover.intents[pair] = replace(intent, since=rebased(intent.since))
        self.watching_since, self._restored_at = rebased(state.watching_since), now
        self._downtime.restore(state.saved_at, now)
        self.incidents.tracker.ran_at = ran_at
        self.plans.restore(state.manual_plans, now)
        if state.orders is not None:
            self.handover.adopt(state.orders, now)
        self.failover.restore(state.memory, now)
        last_drills = {pair: last for name, last in state.drills.items() if (pair := parse_pair(name))}
        self.drills.restore(last_drills, state.finished_drills, now)
        self.plans.records = state.plans
        nodes = {name: known for name, known in state.nodes.items() if name not in self.removed}
        self._memory.restore(nodes)
        self._absence.restore(state.run, nodes, None if ran_at is None else max(ran_at, state.saved_at or ran_at))
        return ""

    def _add_downtime(self, downtime_s: float, before: float = math.inf) -> None:
        """Make the restored moves and plans older by the time for which the controller was stopped."""
        self.watching_since -= downtime_s
        before = min(before, self._restored_at)
        self.plans.add_downtime(downtime_s, before)
        for pair, intent in self.failover.intents.items():
            if intent.since <= before:
                self.failover.intents[pair] = replace(intent, since=intent.since - downtime_s)

    def on_evidence_restored(self) -> None:
        """Pass on the restored verdicts in the next tick. A detector itself passes on only those that change."""
        faults = (verdict for node in self.fleet.nodes for verdict in self.machines.verdicts(node))
        self._restored_verdicts = (
            *(*self.liveness.verdicts.values(), *self.links.verdicts.values(), *self.load.verdicts.values()),
            *faults,
        )
        self.fleet.set_profiles(self.fleet.profiles)
        # The quorum's detector still has the elections that wait for an explanation.
        self.incidents.restored_elections.clear()
        self.incidents.tracker.clearing = {verdict.key for verdict in self.machines.clearing()}

    def on_restored_from_backup(self) -> None:
        """Give the nodes time to reconnect, and notify nobody of the restore unless a problem remains."""
        self._grace.restored = True
        self._absence.on_restored_from_backup()
        self.incidents.policy.summaries.skip_empty = True

    def dump_state(self, now: float) -> bytes:
        saved = _EngineState(
            epoch=self.leadership.epoch,
            intents={"--".join(pair): intent for pair, intent in self.failover.intents.items()},
            orders=self.handover.orders(now),
            memory=self.failover.snapshot(now),
            drills=self.drills.snapshot(),
            finished_drills=self.drills.finished(now),
            plans=self.plans.records,
            nodes=self._memory.snapshot(now, knows_all_nodes=self.leader.is_settled),
            manual_plans=self.plans.finished_manual(now),
            watching_since=self.watching_since,
            saved_monotonic=now,
            saved_at=self._downtime.saved_at(now),
            run=self._absence.run,
        )
        return msgspec.json.encode(saved)

    # --- Broker sessions and messages --------------------------------------------------------------------------------

    def on_session(self, connected: bool, reason: str, now: float) -> None:
        self.outbox.notices(self.fleet.on_session(connected, now, reason))
        text = engine_text.broker(reason, connected=connected)
        severity = Severity.INFO if connected else Severity.WARNING
        self.outbox.event("controller", "session", self.config.name, text, severity)
        self.leader.on_session(now, connected=connected)

    def on_settled(self, now: float) -> None:
        """Record that the broker has delivered all retained messages.

        From now until the connection is lost, this controller knows enough to become the leader and make decisions.
        """
        if self.leader.is_settled:
            return
        self.machines.retain(self.fleet.nodes)
        self.certificates.retain(self.fleet.nodes)
        self.leader.on_settled(now)

    def on_message(self, topic: str, payload: bytes, now: float) -> None:
        self._detect_suspend(now)
        parsed = topics.parse(topic)
        if not isinstance(parsed, topics.NodeTopic) or parsed.leaf != "report":
            self._unchanged_since = None
        if isinstance(parsed, topics.ControllerTopic):
            self._on_controller(parsed, payload, now)
        elif isinstance(parsed, topics.OrdersTopic):
            self.handover.on_orders(parsed.controller, payload, now)
        elif parsed is not None and parsed.node in self.removed:
            if payload and parsed.leaf not in ("report", "event"):
                self.outbox.publish(topic, b"")
        elif parsed is not None and parsed.fleet == self.config.fleet and (payload or parsed.leaf == "desired"):
            if parsed.leaf == "report":
                self._on_report(parsed.node, payload, now)
            elif parsed.leaf == "event":
                self._on_event(parsed.node, payload, now)
            elif parsed.leaf == "observed":
                self._on_observed(parsed.node, payload, now)
            elif parsed.leaf == "presence":
                self._on_presence(parsed.node, payload, now)
            else:
                self.leader.on_desired(parsed.node, payload)

    def _detect_suspend(self, now: float) -> None:
        """Check whether this process was suspended since the previous call.

        Messages that were queued during a suspension are out of date. The controller therefore waits for new reports
        before it makes more decisions.
        """
        gap_s, self._last_call_at = now - self._last_call_at, now
        if gap_s > _SUSPEND_GAP_S:
            self.fleet.on_sleep(gap_s, now)
            self.plans.executor.restart_timeouts(now)
            self.observer = self.liveness.controller(self.fleet, now)
            text = engine_text.stalled(gap_s)
            self.outbox.event("controller", "session", self.config.name, text, Severity.WARNING)

    def _on_report(self, node: str, payload: bytes, now: float) -> None:
        report = decode(payload, Report)
        if isinstance(report, Rejected) or report.node != node:
            self._reject(node, "report", report)
            return
        if not report.hold_s:
            self._unchanged_since = None
        if self.rosters.restriction(node):
            report = restricted.limit_report(report)
        arrived, seen = (report.usage, report.late), self.machines.last_seen(node)
        report = rare_parts.completed(report, seen.report if seen else None, now - seen.now if seen else 0.0)
        # Every open page gets each stored report, and has no use for the usage in it.
        if notices := self.fleet.on_report(replace(report, usage=None) if report.usage else report, now):
            self.outbox.notices(notices)
        if node in self.fleet.nodes:
            self.arrivals.extend(rare_parts.Measurement(node, now, each) for each in arrived if each is not None)
            self.load.on_report(node, report, now)
            self.machines.on_report(node, report, now, self._surroundings(report, now))
            self.certificates.observe(node, report.certificates, now)
            self.cluster.observe(report, now)
            self.restarts.on_report(report, now)
            self.checks.on_report(report)

    def _surroundings(self, report: Report, now: float) -> Surroundings:
        node, cluster = report.node, self.cluster
        pressures = cluster.nodes[node].pressures if cluster.current and node in cluster.nodes else ()
        return Surroundings(
            pressures=pressures if cluster.current else None,
            api_error=cluster.errors.get(node, ""),
            has_load_spike=self.load.explains_busy_cpu(node),
            wall_offset=self.fleet.wall_offset,
            agent_version=presence.version if (presence := self.fleet.nodes[node].presence) else "",
            stalls=self.load.stalls(node),
            spike_reports_thrashing=self.load.reports_thrashing(node),
            is_kubernetes_node=node in cluster.nodes,
            is_left_out=self.rosters.peers.is_left_out(node),
            is_frugal=self.fleet.is_frugal(node),
            is_line_down=self.fleet.line.explains_failures(now),
            is_line_in_doubt=self.fleet.line.is_in_doubt,
            unready_services=cluster.unready_services,
            services_error=cluster.services_error,
            serving_services=cluster.serving_services,
            undecided_services=cluster.undecided_services,
            reads_kubernetes=cluster.is_reader(node),
            repair=self.restarts.note_for(node, now),
            lost_upgrade=self.lost_upgrades.get(node, ""),
            failed_upgrade=self.failed_upgrades.get(node, ""),
            checks=self.checks.context(report, now),
        )

    def _on_event(self, node: str, payload: bytes, now: float) -> None:
        is_allowed = self.is_within_event_limit(node, now)
        if not is_allowed and monitoring.is_peripheral(self.fleet, node):
            # No move depends on the event, and the node's next report has the state of its links.
            return
        event = decode(payload, Event)
        if isinstance(event, Rejected) or event.node != node:
            self._reject(node, "event", event)
            return
        notices = self.fleet.on_event(event, now)
        if event.kind is EventKind.LINK and event.peer:
            pair = ordered(node, event.peer)
            for link in event.links:
                # Read the link state from the event itself, because `fleet` ignores an event if a newer report has
                # already arrived.
                if link.state is LinkState.DOWN and link.path in self.fleet.paths_of(pair):
                    self.failover.agent_moves.on_link_down(pair, link.path, now)
            self.leader.decide(now, [pair])
        self.outbox.notices(notices)
        if is_allowed and node in self.fleet.nodes and self._should_record(event):
            about = subject(node, event.peer, event.path)
            row = node, event.kind.value, about, engine_text.agent_event(event), _event_severity(event)
            if event.details is None:
                self.outbox.event(*row)
            else:
                self.outbox.event_with_facts(*row, EventFacts(details=event.details, age_s=event.age_s))

    def is_within_event_limit(self, node: str, now: float) -> bool:
        rate = MONITORED_RATE if monitoring.is_peripheral(self.fleet, node) else CLUSTER_RATE
        if node not in self.fleet.nodes or self._event_limits.take(node, rate, now):
            return True
        if self._event_limits.should_warn(node, now):
            text = engine_text.too_many_events(node, rate.per_s)
            self.outbox.event("controller", "dropped", node, text, Severity.WARNING)
        return False

    def _should_record(self, event: Event) -> bool:
        """Return whether to record the event in the history.

        Skip an event if the link's state is the same as in the last recorded event. This happens, for example, when an
        agent briefly suspects that a link is down, and then gets a reply.
        """
        state = next((link.state for link in event.links if link.path == event.path), None)
        if state is None:
            # The controller records the changes of a check under the check's own subject.
            return event.kind is not EventKind.SERVICE or bool(event.peer)
        link, current = (event.node, event.peer, event.path), (event.session, state)
        previous, self._recorded_link_states[link] = self._recorded_link_states.get(link), current
        return current != previous

    def _on_observed(self, node: str, payload: bytes, now: float) -> None:
        observed = decode(payload, Observed)
        if isinstance(observed, Rejected) or observed.node != node:
            self._reject(node, "observed", observed)
            return
        state = self.fleet.nodes.get(node)
        self._warn_if_state_regressed(state.observed if state is not None else None, observed)
        self.outbox.notices(self.fleet.on_observed(observed, now))
        self.leadership.record_untrusted_epoch(observed.epoch)
        state = self.fleet.nodes.get(node)
        if state is not None and state.observed is observed:
            was_led = self.leadership.leads and observed.epoch == self.leadership.epoch
            self.failover.agent_moves.on_observed(observed, now, was_led=was_led)
            self.plans.on_observed(observed, now)
        self.leader.on_observed(observed, now)

    def _warn_if_state_regressed(self, previous: Observed | None, observed: Observed) -> None:
        """Warn if a restarted node has forgotten the sequence numbers (epoch and generation) of its last decision.

        A node needs those numbers to reject outdated path assignments. The controller sends the current assignments
        again. Until they arrive, the node could accept an outdated `Desired` message.
        """
        if previous is None or previous.session == observed.session:
            return
        old_term, new_term = (previous.epoch, previous.generation), (observed.epoch, observed.generation)
        if new_term < old_term:
            text = engine_text.state_regressed(old_term, new_term)
            self.outbox.event("controller", "fencing", observed.node, text, Severity.WARNING)

    def _on_presence(self, node: str, payload: bytes, now: float) -> None:
        presence = decode(payload, Presence)
        if isinstance(presence, Rejected) or presence.node != node:
            self._reject(node, "presence", presence)
            return
        if record := self.rosters.restriction(node):
            if restricted.exceeds_limits(presence):
                self.outbox.warn(node, engine_text.restricted(node))
            presence = restricted.limit_presence(presence, record)
        self.outbox.notices(self.fleet.on_presence(presence, now))
        self.load.on_presence(self.fleet.nodes.get(node), now)
        self.machines.on_presence(self.fleet.nodes.get(node), now)
        self.leader.on_presence(node, presence, now)

    def _on_controller(self, topic: topics.ControllerTopic, payload: bytes, now: float) -> None:
        presence = decode(payload, ControllerPresence) if payload else None
        if presence is None:
            return
        if isinstance(presence, Rejected) or presence.controller != topic.controller:
            self._reject(topic.controller, "presence", presence)
            return
        self.leader.on_controller(presence, payload, now)

    def _reject(self, sender: str, kind: str, message: Rejected | object) -> None:
        self.outbox.warn(sender, engine_text.rejected(sender, kind, message))

    # --- Joining, leaving and stopping --------------------------------------------------------------------------------

    def add(self, node: str) -> None:
        """Add a node that joined after the controller started."""
        self.removed.discard(node)
        self.fleet.expect(node)
        self.rosters.expect(node)

    def set_key_salts(self, salts: Mapping[str, str]) -> None:
        """Set the salts of the nodes' keys, from this controller's files."""
        for node in self.keys.set_own(salts):
            self._unchanged_since = None
            self.leader.on_new_key(node)

    def remove(self, node: str) -> None:
        """Remove a node from the peer lists (rosters) of all other nodes, and send the removed node an empty peer list.

        The engine keeps its own data about the node until the controller restarts.
        """
        final_roster = self.rosters.remove(node)
        if final_roster is not None and self.leadership.leads:
            self.leader.send_roster(node, final_roster)
        self.removed.add(node)
        self.checks.on_removed(node)

    def shut_down(self, now: float) -> None:
        """Publish the final messages before shutdown. Moves that are still being verified continue in the next run."""
        self.leader.shut_down(now)
        self._absence.on_stop()

    # --- Decisions ---------------------------------------------------------------------------------------------------

    def skip_tick(self, now: float) -> bool:
        """Take the place of a tick and return True, if all is well and only calm reports have come since the last one.

        Two ticks in a row are never skipped, so no timer is more than `TICK_S` late.
        """
        is_unchanged, self._unchanged_since = self._unchanged_since == self.fleet.state_inputs, None
        if not (is_unchanged and self.leader.is_settled and self._assessor.is_calm) or self._grace.held:
            return False
        if self.leader.is_busy(now) or self.fleet.overdue(now):
            return False
        self._detect_suspend(now)
        self.fleet.timeout_factor = self._local_health.tick(now)
        return True

    def tick(self, now: float, wall: float | None = None) -> None:
        """Evaluate the fleet and act on the result. Call this every `TICK_S`.

        `wall` is Unix time, or None if it is unknown. It is used only for maintenance windows, quiet hours and display.
        """
        self._detect_suspend(now)
        self.fleet.timeout_factor = self._local_health.tick(now)
        self.fleet.wall_offset = None if wall is None else wall - now
        if downtime_s := self._downtime.tick(now, wall):
            self._add_downtime(downtime_s)
        expired = self.pauses.expire(now)
        for pause in expired if self.leadership.leads else ():
            self.outbox.decision("vagus", "resume", pauses_text.scope_name(pause), pauses_text.EXPIRED)
        self.certificates.evaluate(now)
        self.liveness.contact.expired = self.certificates.expired
        self.observer = self.liveness.controller(self.fleet, now)
        self.liveness.evaluate(self.fleet, now, lambda node: self._in_maintenance(node, wall))
        if self._memory.needs_saving((verdict.subject for verdict in self.liveness.updates), now) or expired:
            self.outbox.save()
        self.checks.tick(now)
        self.restarts.tick(now, leads=self.leader.is_active)
        self.links.evaluate(self.fleet, now)
        self.quorum_verdict = self.quorum.evaluate(self.fleet, now)
        if self.leader.is_settled:
            self.leader.elect(now)
            self.interrupted.tick(self.handover.plan, self.handover.other_leader, now)
        if self.leader.is_active:
            self.leader.tick(self._peer_evidence, now)
        self.machines.set_refusals(self.fleet.refusals(), now)
        self.links.members, self.links.timers = self.members(), self.quorum.timers
        observed = {name: state.observed for name, state in self.fleet.nodes.items() if state.observed is not None}
        reflex_pairs = [ordered(name, peer) for name, message in observed.items() for peer in message.reflex]
        self.leader.decide(now, dict.fromkeys((*self.links.checked, *self.failover.due(self.fleet), *reflex_pairs)))
        for difference, began in self.cluster.evaluate(self.fleet, self.liveness.verdicts, self.links, now):
            self.outbox.event("controller", "kubernetes", difference.node, *kubernetes.event(difference, began=began))
        for text in self.quorum.pop_updates():
            self.outbox.event("controller", "quorum", self.config.fleet, text, Severity.INFO)
        restored = self.incidents.tracker.pop_restored()
        self.machines.adopt(restored)
        self._grace.on_restored(restored)
        self.checks.pushes.adopt(restored)
        verdicts = (
            *self._restored_verdicts,
            *(self.observer, self.quorum_verdict, *self.liveness.updates, *self.links.updates),
            *(*self.load.pop_updates(), *self.machines.pop_updates(), self.certificates.verdict),
            *self.checks.pushes.tick(now, wall, self.machines, is_connected=self.observer.state == "connected"),
            *self._conditions.evaluate(self.drills.unfit(), restored, now, self.assessment.unconfirmed),
        )
        self._restored_verdicts = ()
        self._assess(verdicts, now)
        self.incidents.uncounted = count_elections(
            self.config.fleet, self.quorum, self.assessment, self.incidents.tracker, now
        )
        if wall is not None:
            self._explain_absence(now, wall)
        self.incidents.tick(now, wall, leads=self.leadership.leads, epoch=self.leadership.epoch)
        self._unchanged_since = self.fleet.state_inputs if self.leadership.leads else None
        self.outbox.changed()

    def _explain_absence(self, now: float, wall: float) -> None:
        if is_unexplained := self._absence.run.gap is not None:
            # The notification about the gap lists the open incidents.
            self.incidents.policy.summaries.due_at.clear()
        absence = self._absence.tick(now, wall, is_holding=bool(self._grace.held))
        if absence is not None and is_unexplained:
            self.outbox.event("controller", "controller", absence.host, absence_text.story(absence), Severity.WARNING)
        # A standby stays silent, because the leader reports its machine like any other.
        if absence is not None and self.leadership.leads:
            self.incidents.on_absence(absence, now, wall)

    def _assess(self, verdicts: tuple[Verdict, ...], now: float) -> None:
        """Rate the verdicts and pass them on, unless they only repeat that all is well."""
        self.is_resting = self._assessor.is_calm and bool(self._all_well.get(None, verdicts, now))
        if self.is_resting:
            return
        self._assessor.update(verdicts, now)
        self.incidents.policy.on_assessment(self.assessment)
        self._report(self._grace.filter(verdicts, now, self._assessor.planned))
        self.incidents.tracker.held_back = self._grace.starting
        self._all_well.keep(None, verdicts, math.inf, self._assessor.is_calm and not self._grace.held)

    def _peer_evidence(self) -> PeerEvidence:
        def is_down(node: str) -> bool:
            verdict = self.liveness.verdicts.get(node)
            return verdict is not None and (verdict.state, verdict.severity) == (LivenessState.DOWN, Severity.CRITICAL)

        def is_healthy(pair: Pair) -> bool:
            verdicts = [self.links.verdicts.get((pair, path)) for path in self.fleet.paths_of(pair)]
            return bool(verdicts) and all(each is not None and each.severity is Severity.OK for each in verdicts)

        return PeerEvidence(self.observer.state == "connected", self.members(), is_down, is_healthy)

    def _in_maintenance(self, node: str, wall: float | None) -> bool:
        return bool(
            self.pauses.covering(self.fleet, node)
            or self.failover.windows.covering(node, self.fleet.site_of(node), wall)
        )

    def _is_in_window(self, node: str) -> bool:
        """Return whether a maintenance window covers the node now, or the whole fleet if `node` is ""."""
        return bool(self.failover.windows.covering(node, self.fleet.site_of(node), self._wall))

    @property
    def _wall(self) -> float | None:
        return None if self.fleet.wall_offset is None else self._last_call_at + self.fleet.wall_offset

    def situation(self, now: float) -> Situation:
        quorum = self.quorum_verdict
        return Situation(
            controller=self.liveness.controller(self.fleet, now),
            quorum=quorum,
            quorum_lost_since=quorum.since if quorum.state == "lost" else None,
            members=self.members(),
            paused=lambda node: self.pauses.covering(self.fleet, node),
            has_pauses=bool(self.pauses.active),
            busy=self.plans.busy(now),
            planned=self.plans.executor.planned,
            heard=self.leader.has_answered,
            wall=None if self.fleet.wall_offset is None else now + self.fleet.wall_offset,
        )

    def members(self) -> frozenset[str]:
        """Return the nodes that run a voting etcd member."""
        return self.quorum.members()

    # --- Incidents ---------------------------------------------------------------------------------------------------

    @property
    def assessment(self) -> Assessment:
        """The fleet's problems as of the last tick."""
        return self._assessor.current

    def _report(self, verdicts: Sequence[Verdict]) -> None:
        # The history has the conditions as ledger entries and events already.
        self.outbox.verdicts([each for each in verdicts if each.kind not in ("stuck", *NODE_CONDITIONS)])
        changes = self._assessor.pop_changes(verdicts, self._grace.held)
        self.incidents.tracker.on_problems(changes, traffic_flows=self.assessment.traffic_flows)

    def _on_action(self, entry: LedgerEntry) -> None:
        self.incidents.tracker.responses.on_action(entry, self._last_call_at)

    def _on_restart(self, restart: RestartView, will_retry: bool) -> None:
        self.incidents.tracker.responses.on_restart(restart, will_retry=will_retry)

    def on_disk_problems(self, problems: Sequence[str], now: float, files: Sequence[FileFault] = ()) -> None:
        """Update the verdict on the controller's own disk and files. `problems` is empty while the disk works."""
        previous = self._disk_verdict
        self._disk_verdict = store_verdict(previous, self.config.name, problems, now, files)
        if self._disk_verdict is not previous:
            self._assessor.update([self._disk_verdict], now)
        elif self.is_resting:
            return
        self._report([self._disk_verdict])

    def shift_time(self, by_s: float, since: float) -> list[int]:
        """Add `by_s` seconds to the incident and drill timestamps that are at or after `since`.

        Return the IDs of the incidents that changed.
        """
        self.drills.shift_time(by_s, since)
        if downtime_s := self._absence.on_clock_set(by_s):
            # The clock stood still while the machine was off. If the controller has restarted since the boot, it has
            # also restored things that began after the boot, and those must not get older.
            before = self._absence.started if self._absence.started < self.started else math.inf
            self._add_downtime(downtime_s, before)
            self.incidents.tracker.add_downtime(downtime_s, before)
        return self.incidents.tracker.shift_time(by_s, since)


def _event_severity(event: Event) -> Severity:
    """Return the severity of an agent's event.

    A link that one agent reports as down is not a warning, because the peer's agent may only be restarting. The
    controller's own verdict on the link raises the warning, once any grace period has ended.
    """
    if event.warning:
        return Severity.WARNING
    state = next((link.state for link in event.links if link.path == event.path), None)
    return Severity.OK if state is LinkState.UP else Severity.INFO
