"""Leads the fleet: takes and gives up the lead, runs the moves, and publishes each node's assignments and roster."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from typing import Final, Protocol

from msgspec.structs import replace

from vagus_controller.config import Config
from vagus_controller.core.checks.orders import CheckSurroundings, FleetChecks
from vagus_controller.core.detect.kubernetes.detector import KubernetesDetector
from vagus_controller.core.detect.link.detector import LinkDetector
from vagus_controller.core.detect.liveness.detector import LivenessDetector
from vagus_controller.core.detect.load.detector import LoadDetector
from vagus_controller.core.detect.machine.detector import MachineDetector
from vagus_controller.core.detect.quorum.detector import QuorumDetector
from vagus_controller.core.failover.pauses import Pauses
from vagus_controller.core.failover.policy import FailoverPolicy, Pair, Situation
from vagus_controller.core.failover.wakefulness import Wakefulness
from vagus_controller.core.fleet.cards import public_ports
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.fleet.pair import ordered
from vagus_controller.core.fleet.peering import PeerEvidence
from vagus_controller.core.fleet.rare_parts import late_interval_s
from vagus_controller.core.fleet.rosters import Rosters
from vagus_controller.core.leader import events_text, leadership
from vagus_controller.core.leader.handover import Handover
from vagus_controller.core.leader.orders import OrderLog
from vagus_controller.core.leader.predecessor import Predecessor
from vagus_controller.core.moves.assignments import Assignments, Term
from vagus_controller.core.moves.checks import MoveChecks
from vagus_controller.core.moves.drills import Drills
from vagus_controller.core.moves.plans import Plans
from vagus_controller.core.moves.unfinished import open_trials
from vagus_controller.core.outbox import Outbox
from vagus_controller.core.repair.restarts import Restarts
from vagus_controller.models.records import RestartView, Severity
from vagus_protocol import topics
from vagus_protocol.codec import Rejected, encode
from vagus_protocol.messages import (
    ControllerPresence,
    Observed,
    ObservedState,
    Presence,
)
from vagus_protocol.signing import open_sealed

# After a node or another controller connects, the leader publishes its own status once per tick, for this many ticks.
# This shows the new client that the leader is alive. One message is not enough, because the client may not have
# subscribed yet.
_ANNOUNCE_TICKS: Final = 3
# When another client overwrites this controller's presence (its retained status message), this controller publishes the
# presence again, at most once in this many seconds. Without the limit, two controllers with the same name would
# overwrite each other's presence in a tight loop.
_PRESENCE_FIX_INTERVAL_S: Final = 10.0


class LeaderSources(Protocol):
    """The parts of the engine that the leader uses."""

    config: Config
    session: str
    version: str
    removed: set[str]
    outbox: Outbox
    fleet: Fleet
    pauses: Pauses
    failover: FailoverPolicy
    liveness: LivenessDetector
    links: LinkDetector
    quorum: QuorumDetector
    load: LoadDetector
    machines: MachineDetector
    cluster: KubernetesDetector

    def situation(self, now: float) -> Situation: ...


class Leader:
    def __init__(
        self,
        parts: LeaderSources,
        fleet_key: bytes,
        on_restart: Callable[[RestartView, bool], None],
        on_checks_set: Callable[[], None],
    ) -> None:
        config, session = parts.config, parts.session
        fleet, failover, outbox = parts.fleet, parts.failover, parts.outbox
        self._parts, self._fleet, self._failover, self._outbox = parts, fleet, failover, outbox
        self.leadership = leadership.Leadership(config.name, session)
        self._assignments = Assignments(config.fleet, config.name, fleet_key, session)
        self._assignments.set_report(config.report)
        self.keys = self._assignments.keys
        self._wakefulness = Wakefulness(fleet, parts.liveness, parts.links)
        checks = MoveChecks(fleet, failover, parts.situation)
        self.plans = Plans(failover, checks, self._publish_desired, self._publish_orders, outbox)
        self.drills = Drills(fleet, failover, self.plans, parts.pauses, outbox, parts.situation, parts.liveness)
        self.rosters = Rosters(config.fleet, config.nodes, self.keys.key, config.join)
        self.restarts = Restarts(
            fleet, failover, parts.machines, outbox, parts.situation, self._publish_restart, on_restart
        )
        around = CheckSurroundings(
            can_publish=lambda: self.is_active,
            publish=self._publish_desired,
            on_set=on_checks_set,
            is_trusted=lambda node: not self.rosters.restriction(node),
            is_in_cluster=self._is_in_cluster,
            key_of=self.keys.key,
        )
        self.checks = FleetChecks(fleet, parts.removed, session, around)
        self.handover = Handover(
            OrderLog(config.fleet, config.name, session, fleet_key),
            self.leadership,
            parts.pauses,
            self.plans,
            self.drills,
            self.rosters,
            self.restarts,
            outbox,
            self._invalidate_old_orders,
            self.keys,
            self.on_new_key,
        )
        self._predecessor = Predecessor()
        # The nodes whose path assignments must be published again. On the broker, an older or invalid message has
        # overwritten the retained `Desired` message of each of these nodes.
        self._overwritten: set[str] = set()
        # Whether the broker has delivered all retained messages since the last connect.
        self.is_settled = False
        # For this many more ticks, the leader publishes its status to show newly connected clients that it is alive.
        self._announcements_left = 0
        # True if another client has overwritten this controller's presence (its retained status message) on the broker.
        # The next field is the earliest time at which this controller may publish its presence again.
        self._presence_overwritten = False
        self._next_presence_fix_at = -math.inf

    @property
    def is_active(self) -> bool:
        """Whether this controller leads, and knows enough to decide and to publish."""
        return self.is_settled and self.leadership.leads

    def is_busy(self, now: float) -> bool:
        return bool(self.plans.busy(now) or self.drills.unfinished_pairs or self._announcements_left)

    def reconfigure(self, now: float) -> None:
        if self._fleet.connected:
            self.announce()
        self.renew_permits(now)
        if self._assignments.set_report(self._parts.config.report) and self.is_active:
            for node in self._fleet.nodes:
                self._publish_desired(node)

    def shut_down(self, now: float) -> None:
        if self.is_active:
            self.drills.interrupt(events_text.STOPS, now)
            self.plans.flush()
            self.restarts.withdraw(now)
            self.handover.publish_orders(now)
        self.handover.step_down(events_text.STOPS, now)
        self._outbox.publish(*self.presence(online=False))

    # --- Sessions and messages ---------------------------------------------------------------------------------------

    def on_session(self, now: float, *, connected: bool) -> None:
        if connected:
            self.leadership.new_session()
            self.announce()
        else:
            self.is_settled = False
            # Otherwise `on_settled` would publish the order again, however long the connection was lost.
            self.restarts.withdraw(now)

    def on_settled(self, now: float) -> None:
        self.is_settled = True
        if not self.leadership.leads:
            # Publish this controller's status. If another controller is the leader, that controller answers by
            # publishing its own status, which proves that it is alive.
            self.announce()
        was_leader = self.leadership.leads
        self._lead_or_wait(now)
        self.plans.executor.restart_timeouts(now)
        # If this controller is the leader, it must also show the clients that connected earlier that it is alive.
        self._announcements_left = _ANNOUNCE_TICKS
        if was_leader and self.leadership.leads:
            # Publish everything again. The broker may have lost its retained messages. Also, a node that appeared while
            # this controller was disconnected has received nothing yet.
            self.handover.send_orders()
            for node, sent in self._assignments.sent.items():
                self._send_desired(node, sent.payload)
            for node, roster in self.rosters.sent.items():
                self.send_roster(node, roster)
            for node in self._fleet.nodes:
                self._publish_desired(node)
            for state in list(self._fleet.nodes.values()):
                if state.observed is not None:
                    self._resolve_epoch_conflict(state.observed, now)

    def on_observed(self, observed: Observed, now: float) -> None:
        if observed.state is ObservedState.REFUSED:
            self._outbox.warn(observed.node, events_text.refused(observed))
            self._apply_leadership(self.leadership.on_refused(observed.refused_epoch, observed.epoch), now)
        if self.is_settled:
            self._resolve_epoch_conflict(observed, now)
        if observed.reflex:
            self.decide(now, [ordered(observed.node, peer) for peer in observed.reflex])

    def _resolve_epoch_conflict(self, observed: Observed, now: float) -> None:
        """Give up this controller's epoch if a node follows another controller that has the same epoch.

        An epoch is the number of a leader's term, so two leaders must never have the same epoch.
        """
        if self._assignments.is_contested(observed, self.leadership.epoch):
            self._apply_leadership(self.leadership.on_shared_epoch(observed.node), now)

    def on_presence(self, node: str, presence: Presence, now: float) -> None:
        if presence.card and node in self._fleet.nodes:
            self._on_card(node, presence, now)
        if presence.online and self.is_active:
            if not presence.automatic:
                self.renew_permits(now)
            self._publish_desired(node)
            self._announcements_left = _ANNOUNCE_TICKS

    def _on_card(self, node: str, presence: Presence, now: float) -> None:
        card = self.rosters.on_card(node, presence.card)
        if isinstance(card, Rejected):
            # When the broker disconnects a replaced machine, it publishes that machine's last will.
            if presence.online or not self.keys.salt(node):
                self._outbox.warn(node, events_text.unsigned_card(node, card))
            return
        self._fleet.nodes[node].public_ports = {} if self.rosters.restriction(node) else public_ports(card.member)
        if card.epoch > self.leadership.epoch:
            # The node has seen a higher epoch (leader's term number) than this controller has. The node would therefore
            # reject every peer list that this controller signs in its current epoch.
            self._apply_leadership(self.leadership.on_refused(self.leadership.epoch, card.epoch), now)

    def on_new_key(self, node: str) -> None:
        """Drop the node's former machine from the rosters, and replace the messages that were signed for it."""
        self.rosters.remove(node)
        self._assignments.sent.pop(node, None)
        if (state := self._fleet.nodes.get(node)) is None or state.presence is None or node in self._parts.removed:
            return
        # The new machine's card may have arrived before its salt, which comes from another controller.
        self.rosters.on_card(node, state.presence.card)
        if self.is_active:
            self.send_roster(node, b"")
            if self._publish_desired(node) is None:
                self._send_desired(node, b"")

    def on_desired(self, node: str, payload: bytes) -> None:
        """Handle a `Desired` message (a node's path assignments) that arrived from the broker.

        The sender can be this controller or another one. Record the message's epoch. If the message is invalid, or is
        not newer than this controller's own message, the next `tick` publishes this controller's message again.
        """
        sent = self._assignments.sent.get(node)
        if sent is not None and payload == sent.payload:
            self._overwritten.discard(node)
            return
        desired = open_sealed(payload, self.keys.key(node), self._parts.config.fleet, node)
        if isinstance(desired, Rejected):
            if payload:
                self._outbox.warn(node, events_text.unsigned_desired(node, desired))
            self._overwritten.add(node)
            return
        self.leadership.record_epoch(desired.epoch)
        self._predecessor.record(desired)
        if desired.report is not None:
            self._assignments.reporting.add(node)
        if sent is not None and (desired.epoch, desired.generation) <= sent.term:
            self._overwritten.add(node)

    def on_controller(self, presence: ControllerPresence, payload: bytes, now: float) -> None:
        if presence.controller == self._parts.config.name and presence.session != self._parts.session:
            if presence.online and self.is_settled:
                self._outbox.warn(presence.controller, events_text.same_name(presence))
            if not presence.online or self.leadership.leads:
                # This controller's status on the broker was overwritten, so publish the status again. There are two
                # possible causes. The broker may have sent a late "offline" message (the MQTT last will) for an earlier
                # connection. Or another controller may have the same name.
                self.announce()
        if presence.controller == self._parts.config.name:
            self._presence_overwritten = payload != self.presence(online=True)[1]
        self._apply_leadership(self.leadership.on_presence(presence, fresh=self.is_settled), now)
        if self.is_active and presence.online and not presence.leader:
            self._announcements_left = _ANNOUNCE_TICKS

    # --- Leading -----------------------------------------------------------------------------------------------------

    def elect(self, now: float) -> None:
        """Take the lead or keep waiting. Call this in each tick while `is_settled`."""
        if self._presence_overwritten and now >= self._next_presence_fix_at:
            # A message with this controller's name has overwritten this controller's status on the broker. The message
            # may only be left over from an earlier run, so stop treating its sender as the leader. If a second
            # controller with the same name really is the leader, that controller will publish its status again.
            self._presence_overwritten, self._next_presence_fix_at = False, now + _PRESENCE_FIX_INTERVAL_S
            self.leadership.demote_twin()
            self.announce()
        self._lead_or_wait(now)

    def tick(self, evidence: Callable[[], PeerEvidence], now: float) -> None:
        """Continue the moves, and publish what is due. Call this in each tick while `is_active`."""
        for node in sorted(self._overwritten & self._assignments.sent.keys()):
            self._send_desired(node, self._assignments.sent[node].payload)
        self._overwritten.clear()
        if self._announcements_left:
            # Publish this leader's status again for clients that have just connected. The broker gave those clients
            # a retained copy. But a retained message may be old, so it does not prove that the leader is alive.
            self._announcements_left -= 1
            self.announce()
        self.plans.tick(now)
        self.drills.tick(now)
        members, peering = self.rosters.members, self.rosters.peers.state
        for node, reason in self.rosters.process_cards():
            self._outbox.warn(node, f"{node}: {reason}")
        self._fleet.set_refusals("", self.rosters.refusals)
        self.rosters.peers.review(self.rosters.members, self._fleet, evidence(), now)
        if self.rosters.members is not members or self.rosters.peers.state is not peering:
            # Save the list of nodes, so that backups include the list. Without the list, a restored controller
            # would know only the first nodes that reconnect. Those nodes would then get peer lists without all
            # their other peers.
            self._outbox.save()
        self.handover.tick(now)
        self.renew_permits(now)
        for node in self._wakefulness.tick(self.drills.unfinished_pairs, now):
            self._publish_desired(node)
        for node, roster in self.rosters.due(self.leadership.epoch):
            self.send_roster(node, roster)

    def _lead_or_wait(self, now: float) -> None:
        if not self.leadership.leads:
            inherited = self._predecessor.inherit(self._fleet, self._failover, now)
            self._failover.follow(self._fleet, now, inherited)
        self._apply_leadership(self.leadership.tick(now, self.is_settled), now)

    def _apply_leadership(self, change: leadership.RoleChange | None, now: float) -> None:
        if change is None:
            return
        text = events_text.leadership(change)
        severity = Severity.INFO if change.leads else Severity.WARNING
        self._outbox.event("controller", "leadership", self._parts.config.name, text, severity)
        self._outbox.save()
        self.announce()
        if change.leads:
            self._start_term(now)
        else:
            self._failover.stand_by()
            # Only the leader reads new cards, so a standby would not notice that a claim was corrected.
            self._fleet.set_refusals("", ())
            self.handover.step_down(change.reason, now)

    def _start_term(self, now: float) -> None:
        """Start leading: publish our new epoch (term number), and resume any earlier leader's unfinished work."""
        inherited = self.handover.inherit(self._predecessor.orders, now)
        self._predecessor.clear()
        self._assignments.start_epoch()
        self.rosters.start_epoch()
        self._wakefulness.plan.start_term(now)
        self.restarts.start_term(self._parts.session, self.leadership.epoch)
        self._failover.renew_permits(self._fleet, self._parts.situation(now), now)
        self.plans.executor.restart_timeouts(now)
        self.drills.revert_inherited(inherited.drill, now)
        on_trial = inherited.pairs_on_trial(self._failover)
        unclaimed = [trial for trial in open_trials(self._failover) if self.plans.executor.on_trial(trial.pair) is None]
        self.plans.resume([trial for trial in unclaimed if trial.pair not in on_trial], now)
        adopted = self._failover.pop_adopted()
        for decision in adopted:
            # The previous leader had moved these pairs to a backup path. Forget their assigned paths and repeat the
            # moves below, so that both nodes confirm that the path carries traffic.
            self._failover.intents.pop(decision.pair, None)
        primary_paths = {decision.pair: self._fleet.paths_of(decision.pair)[0] for decision in adopted}
        self.plans.apply_decisions(
            [replace(decision, was=primary_paths[decision.pair], urgent=True) for decision in adopted], now
        )
        self.handover.resume_plan(self._fleet, self._failover, now)
        for node in self._fleet.nodes:
            self._publish_desired(node)

    def renew_permits(self, now: float) -> None:
        """Recompute which pairs have permission to leave a dead path without asking the controller first."""
        if self.is_active and self._failover.renew_permits(self._fleet, self._parts.situation(now), now):
            for node in self._fleet.nodes:
                self._publish_desired(node)

    def decide(self, now: float, pairs: Iterable[Pair]) -> None:
        if not self.is_active:
            return
        self.drills.watch(now)
        movable = [pair for pair in pairs if len(self._fleet.paths_of(pair)) > 1]
        self.plans.watch(self._fleet, movable, now)
        decisions = self._failover.evaluate(self._fleet, self._parts.situation(now), now, movable)
        if decisions:
            self.plans.apply_decisions(decisions, now)

    def has_answered(self, node: str) -> bool:
        state = self._fleet.nodes.get(node)
        return state is None or state.observed is None or self._assignments.has_answered(state.observed)

    def _is_in_cluster(self, node: str) -> bool:
        return node in self._parts.cluster.nodes or node in self._parts.quorum.members()

    # --- Publishing --------------------------------------------------------------------------------------------------

    def presence(self, *, online: bool) -> tuple[str, bytes]:
        """Return the topic and payload of this controller's retained status message.

        With `online=False`, this is the MQTT last will, which the broker publishes if the connection breaks.
        """
        presence = ControllerPresence(
            v=1,
            controller=self._parts.config.name,
            session=self._parts.session,
            online=online,
            leader=online and self.leadership.leads,
            epoch=self.leadership.epoch,
            version=self._parts.version,
            mode=self._parts.config.failover.mode,
            calm_load=self._parts.load.calm_load,
            late_interval_s=late_interval_s(len(self._parts.fleet.nodes)),
        )
        return topics.controller(self._parts.config.fleet, self._parts.config.name), encode(presence)

    def announce(self) -> None:
        self._outbox.publish(*self.presence(online=True))

    def _publish_desired(self, node: str, *, force: bool = False) -> Term | None:
        """Publish a node's path assignments if they changed.

        Return the sequence numbers (epoch, generation) of the assignments. The node reports these numbers back after it
        has applied the assignments.
        """
        epoch, orders, restart = self.leadership.epoch, self.handover.generation, self.restarts.order_for(node)
        renewed = self._assignments.renew(
            node,
            self._fleet,
            self._failover,
            epoch,
            orders,
            force=force,
            restart=restart,
            sleep=self._wakefulness.plan,
            checks=self.checks.for_node(node),
        )
        if renewed is None:
            return None
        sent, is_new = renewed
        if is_new:
            self._send_desired(node, sent.payload)
        return sent.term

    def _invalidate_old_orders(self) -> None:
        node = next(iter(self._assignments.sent), None)
        if node is not None:
            self._publish_desired(node, force=True)

    def _publish_orders(self, now: float) -> None:
        self.handover.publish_orders(now)

    def _publish_restart(self, node: str, now: float) -> None:
        if self.leadership.leads:
            # The next leader must know of a restart before the node does.
            self.handover.publish_orders(now)
            self._publish_desired(node)

    def _send_desired(self, node: str, payload: bytes) -> None:
        self._outbox.publish(topics.node(self._parts.config.fleet, node, "desired"), payload)

    def send_roster(self, node: str, payload: bytes) -> None:
        self._outbox.publish(topics.roster(self._parts.config.fleet, node), payload)
