"""The controller's core: makes all decisions from messages, time and commands, without any I/O.

    message ─► fleet ─► detectors ─► failover ─► desired ─► outbox

A driver (the daemon, or a simulation in virtual time) creates a `Brain` with an `Outbox`, and then calls:

- `restore`, with the state that the previous run saved.
- `on_session`, whenever the broker session starts or ends.
- `on_message`, for every message that matches `topics.controller_subscriptions`, including the core's own. An empty
  payload means that a retained message was cleared.
- `settled`, after each connect, once all retained messages have been delivered. This allows the core to lead.
- `tick`, every `TICK_S`, with or without a session.

`now` is monotonic time in seconds. All output goes through the outbox during the same call. The core has no clock and
no randomness, so the same calls produce the same output. Operators' commands are in `commands.Commands`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final

import msgspec
from msgspec.structs import replace

from vagus_controller.config import Config
from vagus_controller.core import engine_text
from vagus_controller.core.detect.certificates.detector import Certificates
from vagus_controller.core.detect.kubernetes import text as kubernetes
from vagus_controller.core.detect.kubernetes.detector import Cluster
from vagus_controller.core.detect.link.detector import Links
from vagus_controller.core.detect.link.status import DEAD
from vagus_controller.core.detect.liveness.detector import Liveness
from vagus_controller.core.detect.load.detector import LoadDetector
from vagus_controller.core.detect.machine.detector import Machines
from vagus_controller.core.detect.quorum.detector import Quorum
from vagus_controller.core.detect.thresholds import Thresholds
from vagus_controller.core.failover import guards_text, pauses_text, policy_text
from vagus_controller.core.failover.pauses import Pauses
from vagus_controller.core.failover.policy import Decision, Failover, Intent, Memory, Pair, Situation
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.fleet.local_health import LocalHealth
from vagus_controller.core.fleet.pair import ordered, pair_named, subject
from vagus_controller.core.fleet.rosters import Rosters
from vagus_controller.core.leader import leadership
from vagus_controller.core.leader.handover import Handover
from vagus_controller.core.leader.orders import Book
from vagus_controller.core.leader.predecessor import Predecessor
from vagus_controller.core.moves.assignments import Assignments, Term
from vagus_controller.core.moves.drills import Drills
from vagus_controller.core.moves.plans import Plans
from vagus_controller.core.moves.transaction import Plan
from vagus_controller.core.moves.unfinished import open_trials
from vagus_controller.core.outbox import Outbox
from vagus_controller.models.records import LastDrill, Severity
from vagus_protocol import topics
from vagus_protocol.codec import Rejected, decode, encode
from vagus_protocol.json_text import from_json
from vagus_protocol.messages import (
    ControllerPresence,
    Event,
    EventKind,
    LinkState,
    Observed,
    ObservedState,
    Orders,
    Presence,
    Report,
)
from vagus_protocol.signing import open_sealed
from vagus_protocol.usability import ALIVE

__all__ = ["TICK_S", "Brain", "Outbox", "next_tick"]

TICK_S: Final = 0.5
# A gap of this many seconds (six ticks) means that the process was suspended. The first messages after it look new, but
# are stale.
_ASLEEP_S: Final = 3.0
# Number of times the leader announces itself to a newcomer, which may not have subscribed yet when the first
# announcement arrives.
_GREETINGS: Final = 3
# Minimum seconds between corrections of a foreign presence message under this controller's name. The limit prevents a
# loop with a second controller of the same name, which answers each correction.
_SET_RIGHT_S: Final = 10.0
_READING_SHARE, _MOST_READING_S = 3.0, 1.5


def next_tick(due: float, started: float, ended: float) -> float:
    """Return when the next tick should run, leaving three times a slow tick's duration for reading messages.

    Back-to-back ticks would evaluate ever older reports, and roll back trials whose answers are still waiting in the
    socket.
    """
    return max(due + TICK_S, ended + min(_READING_SHARE * (ended - started), _MOST_READING_S))


class _Saved(msgspec.Struct):
    """The state that must survive a restart. `orders` holds the pauses and any running plan or drill."""

    epoch: int = 0
    intents: dict[str, Intent] = {}
    orders: Orders | None = None
    memory: Memory = Memory()
    drills: dict[str, LastDrill] = {}


class Brain:
    def __init__(
        self,
        config: Config,
        fleet_key: bytes,
        session: str,
        outbox: Outbox,
        now: float,
        *,
        version: str = "",
        removed: Collection[str] = (),
    ) -> None:
        """Create the controller's core.

        `session` is an ID that is unique to this run; it breaks the tie when two controllers claim the same epoch.
        `removed` names nodes that were removed from the fleet, for which the broker may still retain messages.
        """
        self.config = config
        self.session = session
        self.removed = set(removed)
        self.fleet = Fleet(config, removed)
        self.leadership = leadership.Leadership(config.name, session)
        self.pauses = Pauses()
        self.outbox = outbox
        self.version = version
        self.started = self._awake_at = now
        self._local_health = LocalHealth(now, TICK_S)
        self._assignments = Assignments(config.fleet, config.name, fleet_key, session)
        self._assignments.set_report(config.report)
        self._thresholds = Thresholds(config.thresholds, self.fleet.site_of)
        self.liveness = Liveness(config)
        self.links = Links(config, self._thresholds)
        self.failover = Failover(config.failover, self.links)
        self.quorum = Quorum(config)
        self.load = LoadDetector(config, self._thresholds)
        self.machines = Machines(self._thresholds)
        self.cluster = Cluster()
        self.certificates = Certificates(config.fleet, now)
        self.plans = Plans(self.failover, self, self._publish_desired, self._say_orders, outbox)
        alive = self.liveness.verdicts
        self.drills = Drills(self.fleet, self.failover, self.plans, self.pauses, outbox, self.situation, alive)
        self.rosters = Rosters(config.fleet, config.nodes, self._assignments.key, config.join)
        book = Book(config.fleet, config.name, session, fleet_key)
        self.handover = Handover(
            book, self.leadership, self.pauses, self.plans, self.drills, self.rosters, outbox, self._anchor
        )
        self._predecessor = Predecessor()
        # Nodes whose retained `Desired` message was overwritten by an older or invalid one, and must be republished.
        self._overwritten: set[str] = set()
        self._settled = False
        # The agent's session and the link state last recorded in history, by (node, peer, path).
        self._noted: dict[tuple[str, str, str], tuple[str, LinkState]] = {}
        self._wall_ahead: float | None = None
        # Number of remaining ticks on which this controller announces its leadership to a newcomer.
        self._greetings = 0
        # Whether the broker holds a foreign presence message under this controller's name, and when it may next be
        # corrected.
        self._misquoted = False
        self._set_right_from = now
        self.observer = self.liveness.controller(self.fleet, now)
        self.quorum_verdict = self.quorum.evaluate(self.fleet, now)

    def reconfigure(self, config: Config) -> None:
        """Apply new thresholds and guards, keeping the controller's identity, decisions and verdicts."""
        self.config = self.fleet.config = config
        self._thresholds.reconfigure(config.thresholds)
        self.failover.reconfigure(config.failover)
        self.liveness.reconfigure(config.liveness.blind_share)
        self.links.reconfigure(config.failover)
        self.load.reconfigure(config)
        if self.fleet.connected:
            self.announce()
        self.renew_permits(self._awake_at)
        if self._assignments.set_report(config.report) and self._settled and self.leadership.leads:
            for node in self.fleet.nodes:
                self._publish_desired(node)

    # --- Saving and restoring state ----------------------------------------------------------------------------------

    def restore(self, saved: bytes, now: float) -> str:
        """Restore the state that `saved` returned in a previous run.

        Return "" on success. If the state is corrupt, restore nothing and return the error.
        """
        try:
            before = from_json(saved, _Saved)
        except msgspec.MsgspecError as error:
            return str(error)
        self.leadership.saw_epoch(before.epoch)
        for name, intent in before.intents.items():
            pair = pair_named(name)
            if pair is not None:
                self.failover.intents[pair] = replace(intent, since=now)
        if before.orders is not None:
            self.handover.follow(before.orders, now)
        self.failover.restore(before.memory, now)
        self.drills.restore({pair: last for name, last in before.drills.items() if (pair := pair_named(name))})
        return ""

    def saved(self, now: float) -> bytes:
        saved = _Saved(
            epoch=self.leadership.epoch,
            intents={"--".join(pair): intent for pair, intent in self.failover.intents.items()},
            orders=self.handover.orders(now),
            memory=self.failover.snapshot(now),
            drills=self.drills.saved(),
        )
        return msgspec.json.encode(saved)

    # --- Broker sessions and messages --------------------------------------------------------------------------------

    def on_session(self, connected: bool, reason: str, now: float) -> None:
        self.outbox.notices(self.fleet.on_session(connected, now, reason))
        text = engine_text.broker(reason, connected=connected)
        severity = Severity.INFO if connected else Severity.WARNING
        self.outbox.event("controller", "session", self.config.name, text, severity)
        if connected:
            self.leadership.new_session()
            self.announce()
        else:
            self._settled = False

    def settled(self, now: float) -> None:
        """Note that all retained messages have arrived, so the core may lead and decide until the session is lost."""
        if self._settled:
            return
        self._settled = True
        if not self.leadership.leads:
            # Announce this controller: a running leader answers, which proves that it is alive.
            self.announce()
        led = self.leadership.leads
        self._lead_or_wait(now)
        self.plans.executor.be_patient(now)
        # Also greet the nodes and controllers that connected before this one.
        self._greetings = _GREETINGS
        if led and self.leadership.leads:
            # Republish everything: the broker may have lost its retained messages, and nodes that appeared during the
            # disconnect have received nothing.
            self.handover.send_orders()
            for node, told in self._assignments.told.items():
                self._send_desired(node, told.payload)
            for node, roster in self.rosters.told.items():
                self._send_roster(node, roster)
            for node in self.fleet.nodes:
                self._publish_desired(node)
            for state in list(self.fleet.nodes.values()):
                if state.observed is not None:
                    self._keep_apart(state.observed, now)

    def on_message(self, topic: str, payload: bytes, now: float) -> None:
        self._wake(now)
        where = topics.parse(topic)
        if isinstance(where, topics.ControllerTopic):
            self._on_controller(where, payload, now)
        elif isinstance(where, topics.OrdersTopic):
            self.handover.on_orders(where.controller, payload, now)
        elif where is not None and where.node in self.removed:
            if payload and where.leaf not in ("report", "event"):
                self.outbox.publish(topic, b"")
        elif where is not None and where.fleet == self.config.fleet and (payload or where.leaf == "desired"):
            if where.leaf == "report":
                self._on_report(where.node, payload, now)
            elif where.leaf == "event":
                self._on_event(where.node, payload, now)
            elif where.leaf == "observed":
                self._on_observed(where.node, payload, now)
            elif where.leaf == "presence":
                self._on_presence(where.node, payload, now)
            else:
                self._on_desired(where.node, payload)

    def _wake(self, now: float) -> None:
        """Detect that the process was suspended, and distrust its state before stale messages cause a decision."""
        slept, self._awake_at = now - self._awake_at, now
        if slept > _ASLEEP_S:
            self.fleet.on_sleep(slept, now)
            self.plans.executor.be_patient(now)
            self.observer = self.liveness.controller(self.fleet, now)
            text = engine_text.slept(slept)
            self.outbox.event("controller", "session", self.config.name, text, Severity.WARNING)

    def _on_report(self, node: str, payload: bytes, now: float) -> None:
        report = decode(payload, Report)
        if isinstance(report, Rejected) or report.node != node:
            self._reject(node, "report", report)
            return
        if notices := self.fleet.on_report(report, now, payload):
            self.outbox.notices(notices)
        if node in self.fleet.nodes:
            self.load.on_report(node, report, now)
            self.machines.on_report(node, report, now)
            self.certificates.observe(node, report.certificates, now)
            self.cluster.observe(report, now)

    def _on_event(self, node: str, payload: bytes, now: float) -> None:
        event = decode(payload, Event)
        if isinstance(event, Rejected) or event.node != node:
            self._reject(node, "event", event)
            return
        notices = self.fleet.on_event(event, now)
        if event.kind is EventKind.LINK and event.peer:
            pair = ordered(node, event.peer)
            for link in event.links:
                # Read the link state from the event itself, because `fleet` ignores an event that a newer report has
                # overtaken.
                if link.state is LinkState.DOWN and link.path in self.fleet.paths_of(pair):
                    self.failover.agent_moves.on_link_down(pair, link.path, now)
            self._decide(now, [pair])
        self.outbox.notices(notices)
        if node in self.fleet.nodes and self._is_news(event):
            severity = Severity.WARNING if event.warning else Severity.INFO
            self.outbox.event(
                node, event.kind.value, subject(node, event.peer, event.path), engine_text.of_agent(event), severity
            )

    def _is_news(self, event: Event) -> bool:
        """Return whether the event belongs in history.

        An event that repeats the link's last recorded state, for example after a false suspicion, does not.
        """
        state = next((link.state for link in event.links if link.path == event.path), None)
        if state is None:
            return True
        link, now = (event.node, event.peer, event.path), (event.session, state)
        before, self._noted[link] = self._noted.get(link), now
        return now != before

    def _on_observed(self, node: str, payload: bytes, now: float) -> None:
        observed = decode(payload, Observed)
        if isinstance(observed, Rejected) or observed.node != node:
            self._reject(node, "observed", observed)
            return
        state = self.fleet.nodes.get(node)
        self._has_gone_back(state.observed if state is not None else None, observed)
        self.outbox.notices(self.fleet.on_observed(observed, now))
        self.leadership.heard_epoch(observed.epoch)
        state = self.fleet.nodes.get(node)
        if state is not None and state.observed is observed:
            was_led = self.leadership.leads and observed.epoch == self.leadership.epoch
            self.failover.agent_moves.on_observed(observed, now, was_led=was_led)
            self.plans.observed(observed, now)
        if observed.state is ObservedState.REFUSED:
            self.outbox.complain(node, engine_text.refused(observed))
            self._apply_leadership(self.leadership.was_refused(observed.refused_epoch, observed.epoch), now)
        if self._settled:
            self._keep_apart(observed, now)
        if observed.reflex:
            self._decide(now, [ordered(node, peer) for peer in observed.reflex])

    def _has_gone_back(self, before: Observed | None, observed: Observed) -> None:
        """Warn if a restarted node has forgotten the epoch or generation that it had accepted.

        The node gets its assignments again, but until then it could accept an outdated `Desired` message.
        """
        if before is None or before.session == observed.session:
            return
        had, has = (before.epoch, before.generation), (observed.epoch, observed.generation)
        if has < had:
            text = engine_text.went_back(had, has)
            self.outbox.event("controller", "fencing", observed.node, text, Severity.WARNING)

    def _keep_apart(self, observed: Observed, now: float) -> None:
        """Leave the current epoch if a node follows a different controller under the same epoch number."""
        if self._assignments.contested(observed, self.leadership.epoch):
            self._apply_leadership(self.leadership.shares_epoch(observed.node), now)

    def _on_presence(self, node: str, payload: bytes, now: float) -> None:
        presence = decode(payload, Presence)
        if isinstance(presence, Rejected) or presence.node != node:
            self._reject(node, "presence", presence)
            return
        self.outbox.notices(self.fleet.on_presence(presence, now))
        self.load.on_presence(self.fleet.nodes.get(node), now)
        self.machines.on_presence(self.fleet.nodes.get(node), now)
        if presence.card and node in self.fleet.nodes:
            self._on_card(node, presence.card, now)
        if presence.online and self._settled and self.leadership.leads:
            if not presence.automatic:
                self.renew_permits(now)
            self._publish_desired(node)
            self._greetings = _GREETINGS

    def _on_card(self, node: str, text: str, now: float) -> None:
        card = self.rosters.on_card(node, text)
        if isinstance(card, Rejected):
            self.outbox.complain(node, engine_text.unsigned_card(node, card))
        elif card.epoch > self.leadership.epoch:
            # The node has seen a higher epoch, so it would reject a roster from this controller's current one.
            self._apply_leadership(self.leadership.was_refused(self.leadership.epoch, card.epoch), now)

    def _on_desired(self, node: str, payload: bytes) -> None:
        """Learn the epoch of a `Desired` message from any controller, and note if it overwrote this controller's.

        `tick` republishes overwritten messages.
        """
        told = self._assignments.told.get(node)
        if told is not None and payload == told.payload:
            self._overwritten.discard(node)
            return
        desired = open_sealed(payload, self._assignments.key(node), self.config.fleet, node)
        if isinstance(desired, Rejected):
            if payload:
                self.outbox.complain(node, engine_text.unsigned_desired(node, desired))
            self._overwritten.add(node)
            return
        self.leadership.saw_epoch(desired.epoch)
        self._predecessor.heard(desired)
        if desired.report is not None:
            self._assignments.reporting.add(node)
        if told is not None and (desired.epoch, desired.generation) <= told.term:
            self._overwritten.add(node)

    def _on_controller(self, where: topics.ControllerTopic, payload: bytes, now: float) -> None:
        presence = decode(payload, ControllerPresence) if payload else None
        if presence is None:
            return
        if isinstance(presence, Rejected) or presence.controller != where.controller:
            self._reject(where.controller, "presence", presence)
            return
        if presence.controller == self.config.name and presence.session != self.session:
            if presence.online and self._settled:
                self.outbox.complain(presence.controller, engine_text.same_name(presence))
            if not presence.online or self.leadership.leads:
                # Restore this controller's presence. It was overwritten by the late last will of an earlier session, or
                # by another controller with the same name.
                self.announce()
        if presence.controller == self.config.name:
            self._misquoted = payload != self.presence(online=True)[1]
        self._apply_leadership(self.leadership.saw_presence(presence, fresh=self._settled), now)
        if self._settled and self.leadership.leads and presence.online and not presence.leader:
            self._greetings = _GREETINGS

    def _reject(self, who: str, what: str, message: Rejected | object) -> None:
        self.outbox.complain(who, engine_text.rejected(who, what, message))

    # --- Leadership --------------------------------------------------------------------------------------------------

    def presence(self, *, online: bool) -> tuple[str, bytes]:
        """Return the topic and payload of this controller's retained presence.

        With `online=False`, it is the last will.
        """
        presence = ControllerPresence(
            v=1,
            controller=self.config.name,
            session=self.session,
            online=online,
            leader=online and self.leadership.leads,
            epoch=self.leadership.epoch,
            version=self.version,
            mode=self.config.failover.mode,
            paced=True,
            expands=True,
        )
        return topics.controller(self.config.fleet, self.config.name), encode(presence)

    def announce(self) -> None:
        self.outbox.publish(*self.presence(online=True))

    def add(self, node: str) -> None:
        """Add a node that joined after the controller started."""
        self.removed.discard(node)
        self.fleet.expect(node)
        self.rosters.expect(node)

    def remove(self, node: str) -> None:
        """Remove a node from all rosters, and send it a last roster without peers.

        The core's own state for the node is cleared only by the next restart.
        """
        last = self.rosters.remove(node)
        if last is not None and self.leadership.leads:
            self._send_roster(node, last)
        self.removed.add(node)

    def goodbye(self, now: float) -> None:
        """Publish the final messages before shutdown. Moves that are on trial continue in the next run."""
        if self._settled and self.leadership.leads:
            self.drills.interrupt(engine_text.STOPS, now)
            self.plans.flush()
            self.handover.say_orders(now)
        self.handover.leave(engine_text.STOPS, now)
        self.outbox.publish(*self.presence(online=False))

    def _lead_or_wait(self, now: float) -> None:
        if not self.leadership.leads:
            told = self._predecessor.inherit(self.fleet, self.failover, now)
            self.failover.follow(self.fleet, now, told)
        self._apply_leadership(self.leadership.tick(now, self._settled), now)

    def _apply_leadership(self, change: leadership.Change | None, now: float) -> None:
        if change is None:
            return
        text = engine_text.leadership(change)
        severity = Severity.INFO if change.leads else Severity.WARNING
        self.outbox.event("controller", "leadership", self.config.name, text, severity)
        self.outbox.save()
        self.announce()
        if change.leads:
            self._begin_term(now)
        else:
            self.failover.stand_by()
            self.handover.leave(change.reason, now)

    def _begin_term(self, now: float) -> None:
        """Start leading: publish the new epoch, and resume unfinished work from this or the previous leader."""
        left = self.handover.inherit(self._predecessor.orders, now)
        self._predecessor.forget()
        self._assignments.begin_epoch()
        self.rosters.begin_epoch()
        self.failover.renew_permits(self.fleet, self.situation(now), now)
        self.plans.executor.be_patient(now)
        self.drills.revert_found(left.drill, now)
        begun = left.begun(self.failover)
        free = [trial for trial in open_trials(self.failover) if self.plans.executor.on_trial(trial.pair) is None]
        self.plans.resume([trial for trial in free if trial.pair not in begun], now)
        found = self.failover.take_found()
        for each in found:
            # Put these moves on trial as well, so that both nodes confirm that the path carries traffic.
            self.failover.intents.pop(each.pair, None)
        homes = {each.pair: self.fleet.paths_of(each.pair)[0] for each in found}
        self.plans.decided([replace(each, was=homes[each.pair], urgent=True) for each in found], now)
        self.handover.take_up(self.fleet, self.failover, now)
        for node in self.fleet.nodes:
            self._publish_desired(node)

    # --- Decisions ---------------------------------------------------------------------------------------------------

    def tick(self, now: float, wall: float | None = None) -> None:
        """Evaluate the fleet and act on the result. Call this every `TICK_S`.

        `wall` is Unix time, used only for maintenance windows, or None if the time is unknown.
        """
        self._wake(now)
        self.fleet.patience = self._local_health.tick(now)
        self._wall_ahead = None if wall is None else wall - now
        over = self.pauses.expire(now)
        for pause in over if self.leadership.leads else ():
            self.outbox.decision("vagus", "resume", pauses_text.covers(pause), pauses_text.OVER)
        if over:
            self.outbox.save()
        self.certificates.evaluate(now)
        self.liveness.expired = self.certificates.expired
        self.observer = self.liveness.controller(self.fleet, now)
        self.liveness.evaluate(self.fleet, now, lambda node: self._in_maintenance(node, wall))
        self.links.evaluate(self.fleet, now)
        self.quorum_verdict = self.quorum.evaluate(self.fleet, now)
        if self._settled and self._misquoted and now >= self._set_right_from:
            # The foreign presence may only be an old message that was republished. If a second controller with this
            # name really leads, it will announce itself again.
            self._misquoted, self._set_right_from = False, now + _SET_RIGHT_S
            self.leadership.doubt_twin()
            self.announce()
        if self._settled:
            self._lead_or_wait(now)
        if self._settled and self.leadership.leads:
            for node in sorted(self._overwritten & self._assignments.told.keys()):
                self._send_desired(node, self._assignments.told[node].payload)
            self._overwritten.clear()
            if self._greetings:
                # A retained presence message does not prove to a newcomer that the leader is alive, so publish a fresh
                # one.
                self._greetings -= 1
                self.announce()
            self.plans.tick(now)
            self.drills.tick(now)
            members = self.rosters.members
            for node, why in self.rosters.settle():
                self.outbox.complain(node, f"{node}: {why}")
            if self.rosters.members != members:
                # Save the members for backups. A controller restored without them would remove the peers of the first
                # nodes that reconnect.
                self.outbox.save()
            self.handover.tick(now)
            self.renew_permits(now)
            for node, roster in self.rosters.due(self.leadership.epoch):
                self._send_roster(node, roster)
        self.links.members, self.links.timers = self.members(), self.quorum.timers
        observed = {name: state.observed for name, state in self.fleet.nodes.items() if state.observed is not None}
        alone = [ordered(name, peer) for name, each in observed.items() for peer in each.reflex]
        self._decide(now, dict.fromkeys((*self.links.judged, *self.failover.due(self.fleet), *alone)))
        for difference, began in self.cluster.evaluate(self.fleet, self.liveness.verdicts, self.links, now):
            self.outbox.event("controller", "kubernetes", difference.node, *kubernetes.event(difference, began=began))
        for text in self.quorum.take_news():
            self.outbox.event("controller", "quorum", self.config.fleet, text, Severity.INFO)
        self.outbox.verdicts(
            (
                *(self.observer, self.quorum_verdict, *self.liveness.news, *self.links.news),
                *(*self.load.take_news(), *self.machines.take_news(), self.certificates.verdict),
            )
        )
        self.outbox.changed()

    def renew_permits(self, now: float) -> None:
        """Grant or withdraw failover permits according to the current guards."""
        leads = self._settled and self.leadership.leads
        if leads and self.failover.renew_permits(self.fleet, self.situation(now), now):
            for node in self.fleet.nodes:
                self._publish_desired(node)

    def _in_maintenance(self, node: str, wall: float | None) -> bool:
        return bool(
            self.pauses.on(self.fleet, node) or self.failover.windows.over(node, self.fleet.site_of(node), wall)
        )

    def _decide(self, now: float, pairs: Iterable[Pair]) -> None:
        if not (self._settled and self.leadership.leads):
            return
        self.drills.watch(now)
        known = [pair for pair in pairs if len(self.fleet.paths_of(pair)) > 1]
        self.plans.watch(self.fleet, known, now)
        decisions = self.failover.evaluate(self.fleet, self.situation(now), now, known)
        if decisions:
            self.plans.decided(decisions, now)

    def situation(self, now: float) -> Situation:
        quorum = self.quorum_verdict
        return Situation(
            controller=self.liveness.controller(self.fleet, now),
            quorum=quorum,
            quorum_lost_since=quorum.since if quorum.state == "lost" else None,
            members=self.members(),
            paused=lambda node: self.pauses.on(self.fleet, node),
            busy=self.plans.busy(now),
            planned=self.plans.executor.planned,
            heard=self._answered,
            wall=None if self._wall_ahead is None else now + self._wall_ahead,
        )

    def _answered(self, node: str) -> bool:
        state = self.fleet.nodes.get(node)
        return state is None or state.observed is None or self._assignments.answered(state.observed)

    def members(self) -> frozenset[str]:
        """Return the nodes that run a voting etcd member."""
        return self.quorum.members(self.fleet)

    # --- Checks for running plans (transaction.Checks) ---------------------------------------------------------------

    def preflight(self, plan: Plan, step: Decision, now: float) -> str:
        """Return why a plan's step must not start now, or "" if it may.

        Guards apply only to automatic steps. Every step needs a target that can replace the current path.
        """
        if self.failover.trying(step.pair, step.path):
            # This step was already started in a previous run.
            return ""
        if step.automatic:
            forbidden = self.failover.forbidden(self.fleet, self.situation(now), step.pair, now)
            if forbidden:
                return guards_text.describe(forbidden)
        target = self.failover.limitation(self.fleet, step.pair, step.path, now)
        return policy_text.limitation(target) if target else ""

    def dead(self, plan: Plan, step: Decision, now: float) -> bool:
        """Return whether the path that the step leaves is too broken to roll back to.

        In an urgent plan, the path counts as dead until one end reports it alive.
        """
        if step.was == step.path:
            return False
        left = self.links.judge(self.fleet, step.pair, step.was, now)
        tried = self.links.judge(self.fleet, step.pair, step.path, now)
        if plan.drill and left.condition in DEAD and tried.proven:
            return True
        if left.defect is not None:
            return not tried.unusable or tried.usability > left.usability
        return left.dead or (plan.urgent and not any(end is not None and end.link.state in ALIVE for end in left.ends))

    def silent(self, node: str, now: float) -> bool:
        """Return whether a node is unknown, offline or late with its reports."""
        state = self.fleet.nodes.get(node)
        if state is None or state.said_goodbye or state.lost_connection:
            return True
        return state.report_at is not None and now - state.report_at > self.fleet.late_after(state)

    # --- Publishing to nodes -----------------------------------------------------------------------------------------

    def _publish_desired(self, node: str, *, anew: bool = False) -> Term | None:
        """Publish a node's path assignments if they changed, and return the (epoch, generation) that it must apply."""
        renewed = self._assignments.renew(
            node, self.fleet, self.failover, self.leadership.epoch, self.handover.generation, anew=anew
        )
        if renewed is None:
            return None
        told, news = renewed
        if news:
            self._send_desired(node, told.payload)
        return told.term

    def _anchor(self) -> None:
        node = next(iter(self._assignments.told), None)
        if node is not None:
            self._publish_desired(node, anew=True)

    def _say_orders(self, now: float) -> None:
        self.handover.say_orders(now)

    def _send_desired(self, node: str, payload: bytes) -> None:
        self.outbox.publish(topics.node(self.config.fleet, node, "desired"), payload)

    def _send_roster(self, node: str, payload: bytes) -> None:
        self.outbox.publish(topics.roster(self.config.fleet, node), payload)
