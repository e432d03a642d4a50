"""A simulated node. It runs the real code that selects paths and sets routes, on a fake kernel, network and disk."""

from __future__ import annotations

import logging
import random
from collections.abc import Callable, Coroutine, Mapping, Sequence
from typing import Any, Protocol

import msgspec

from sim import settings
from sim.broker import SimBroker, SimClient
from sim.kernel import SimKernel, run
from sim.links import LinkModel
from sim.scheduler import Fuse, Scheduler, SimProcess
from vagus_agent.config import Config
from vagus_agent.failover.selector import PathSelector, SelectorState
from vagus_agent.links.link import LinkChange, LinkMonitor
from vagus_agent.links.move_checks import TrafficGap, VerificationResult
from vagus_agent.overlay.checks import TailscaleConnection
from vagus_agent.routing.steering import Steering, SteeringOutcome
from vagus_agent.uplink import report
from vagus_agent.uplink.backlog import Backlog
from vagus_agent.uplink.batching import ReportBatcher, ReportTiming
from vagus_agent.uplink.controllers import ControllerTracker
from vagus_protocol import messages, topics
from vagus_protocol.brokers import AGENT_KEEPALIVE_S
from vagus_protocol.codec import Rejected, decode, encode
from vagus_protocol.messages import ControllerPresence, Etcd, Event, EventKind, Report, System
from vagus_protocol.signing import open_sealed
from vagus_protocol.usability import Usability

Trace = Callable[[str, str], None]

_REPORT_S = 2.0
_IDLE_MACHINE = System(cores=4, load1=0.0, load5=0.0, load15=0.0, uptime_s=0.0)
_UNHEARD_RETRY_S = 2.0
_DEBOUNCE_S = 0.05
_log = logging.getLogger("vagus.sim")
_log.disabled = True


class AgentObserver(Protocol):
    """The callbacks through which a simulated node reports to the invariant checker."""

    def agent_started(self, agent: SimAgent) -> None: ...

    def accepted(self, agent: SimAgent, payload: bytes) -> None: ...

    def moved_alone(self, agent: SimAgent, peer: str) -> None: ...

    def agent_ended(self, agent: SimAgent) -> None: ...

    def steered(self, agent: SimAgent) -> None:
        """Check the invariants about routes, because the agent may just have changed its routes."""


class SimAgent:
    """A simulated node. `disk` is the agent's state file, and `image` is an older copy of it."""

    def __init__(
        self,
        scheduler: Scheduler,
        broker: SimBroker,
        links: LinkModel,
        config: Config,
        etcd: Callable[[str], Etcd | None],
        rng: random.Random,
        observer: AgentObserver,
        trace: Trace,
    ) -> None:
        self.name = config.node
        self.config = config
        self.process = SimProcess(scheduler, config.node)
        # Countdowns that a fault can set to crash the agent: `write_fuse` after a number of kernel writes, and
        # `output_fuse` after a number of published messages or disk writes.
        self.write_fuse, self.output_fuse = Fuse(self), Fuse(self)
        self.kernel = SimKernel(config, self.write_fuse.step)
        self.disk = b""
        self.image = b""
        self.boot_id = "boot"
        self.selector: PathSelector | None = None
        # Seconds that a route change takes in the kernel.
        self.steering_s = 0.002
        # Seconds that an event is queued before the agent sends it to the broker.
        self.event_delay_s = 0.0
        # The time since which the agent has been able to change routes. For that, the agent must be running and the
        # kernel must accept writes.
        self.able_since = 0.0
        # The (peer, path) combinations over which the peer's service does not answer.
        self.deaf_services: set[tuple[str, str]] = set()
        # Maps (peer, path) to Tailscale's type of connection to that peer: direct or through a relay.
        self.relays: dict[tuple[str, str], TailscaleConnection] = {}
        self._etcd = etcd
        self._scheduler, self._broker, self._rng, self._observer, self._trace = scheduler, broker, rng, observer, trace
        self._link_model = links
        self._client: SimClient | None = None
        self._paths: dict[str, str] | None = None
        self._topics = {leaf: topics.node(settings.FLEET, self.name, leaf) for leaf in topics.NODE_LEAVES}
        self._wanted = frozenset((self._topics["desired"], self._topics["presence"]))
        self._controllers = f"{topics.ROOT}/{settings.FLEET}/controllers/"

    # --- lifecycle ---------------------------------------------------------------------------------------------------

    def start(self, disk: str = "kept") -> None:
        if self.process.running:
            return
        if disk == "lost":
            self.disk = b""
        elif disk == "older":
            self.disk = self.image
        self.process.start()
        self.able_since = self._scheduler.now
        now = self.process.now
        self.session = f"{self._rng.getrandbits(32):08x}"
        self._trace(self.name, f"starts, session {self.session}")
        self.write_fuse.left = self.output_fuse.left = None
        self._backlog = Backlog(500)
        self._numbers = self._event_seq = self._report_seq = 0
        self._unheard_until: float | None = None
        self._announced_at = -10.0
        self._announcer = report.LinkEventFilter()
        self._batcher, self._tracker = ReportBatcher(), ControllerTracker()
        self._retained: dict[topics.NodeLeaf, bytes] = {}
        self._steer_due = self._recheck_due = False
        self._timer_at = float("inf")
        self._steering = Steering(self.kernel, self.config, _log)
        run(self._steering.open())
        self._links = self._link_model.start(self)
        selector = self.selector = PathSelector(self.config, self._links, self.session, now)
        self._observer.agent_started(self)
        state = msgspec.json.decode(self.disk, type=SelectorState) if self.disk else SelectorState()
        selector.restore(state, run(self._steering.installed_overrides()), now)
        will = encode(report.last_will(self.config, self.session))
        self._client = SimClient(
            self._broker,
            self.process,
            self,
            f"vagus-{self.name}",
            self._wants,
            (self._topics["presence"], will),
            self._rng,
            AGENT_KEEPALIVE_S,
        )
        self._retained["presence"] = encode(report.online_presence(self.config, self.session, self.boot_id, "sim"))
        outcome = self._run_steering(self._steering.reconcile(selector.overrides, "start"))
        self._on_outcome(outcome, outcome.drift)
        self._client.start()
        self.process.after(self._rng.uniform(0.0, _REPORT_S), self._report)

    def stop(self) -> None:
        """Stop the agent cleanly, so that it announces its shutdown."""
        if self._client is not None:
            presence = encode(report.stopped_presence(self.config, self.session))
            self._broker.disconnect(self._client, self._topics["presence"], presence)
            self._client = None
        self.crash()

    def crash(self, reboot: bool = False) -> None:
        self.write_fuse.left = self.output_fuse.left = None
        if self.process.running:
            self._trace(self.name, "the machine reboots" if reboot else "the agent crashes")
            self.process.stop()
            self._observer.agent_ended(self)
            self.selector = None
            self._link_model.stop(self.name)
            if self._client is not None:
                self._broker.crashed(self._client, reboot)
                self._client = None
        if reboot:
            self.process.clock_offset = self._rng.uniform(0.0, 1e5)
            self.kernel.reboot()
            self._kernel_changed()

    def freeze(self) -> None:
        if self.process.awake and self._client is not None:
            self.process.freeze()
            self._broker.frozen(self._client)
            self._link_model.touch(self.name)

    def thaw(self) -> None:
        self.able_since = self._scheduler.now
        self.process.thaw()
        self._link_model.touch(self.name)

    def kernel_event(self) -> None:
        """Schedule a recheck of the routes, because something other than the agent changed the kernel."""
        self._kernel_changed()
        if self.process.running and not self._recheck_due:
            self._recheck_due = True
            self.process.after(_DEBOUNCE_S, self._recheck)

    @property
    def able(self) -> bool:
        return self.process.awake and not self.kernel.refuses

    @property
    def busy(self) -> bool:
        """Whether the agent is changing a route or still verifying a move."""
        trials = self.selector is not None and any(trial.running for trial in self.selector.state.trials.values())
        return trials or self._steer_due or self._recheck_due

    @property
    def orphaned(self) -> bool:
        """Whether the agent believes that no controller is leading the fleet."""
        return self.selector is None or self.selector.is_orphaned(self.process.now)

    @property
    def connected(self) -> bool:
        return self._client is not None and self._client.connected

    def may_copy(self, peer: str) -> bool:
        return self.selector is not None and peer in self.selector.may_copy

    def paths(self) -> Mapping[str, str]:
        """Map each peer to the path that the kernel currently routes over."""
        if self._paths is None:
            self._paths = {peer.name: self.kernel.path_to(peer.name) for peer in self.config.peers}
        return self._paths

    # --- MQTT callbacks (`ClientCallbacks`) ---------------------------------------------------------------------------

    def _wants(self, topic: str) -> bool:
        return topic in self._wanted or topic.startswith(self._controllers)

    def session_started(self) -> None:
        assert self._client is not None
        assert self.selector is not None
        for leaf, payload in self._retained.items():
            self._client.publish(self._topics[leaf], payload, True)
        self._client.subscribe()
        self._flush()
        self.selector.on_session(True, self.process.now)
        self._run_actions()

    def session_lost(self, reason: str) -> None:
        assert self.selector is not None
        self._backlog.requeue()
        self._tracker.on_session(None)
        self.selector.on_session(False, self.process.now)
        self._run_actions()

    def subscribed(self) -> None: ...

    def received(self, topic: str, payload: bytes, retained: bool) -> None:
        assert self.selector is not None
        now = self.process.now
        if topic == self._topics["presence"]:
            if payload != self._retained["presence"] and now - self._announced_at > 1.0 and self._client is not None:
                self._announced_at = now
                self._client.publish(topic, self._retained["presence"], True)
            return
        if topic == self._topics["desired"]:
            message = open_sealed(payload, settings.key(self.name), settings.FLEET, self.name)
            if isinstance(message, Rejected):
                self.selector.on_rejected(message.reason, now)
            else:
                self._link_model.refresh(self.name)
                before = self.selector.term
                self.selector.on_desired(message, now)
                if self.selector.term != before:
                    self._observer.accepted(self, payload)
        else:
            parsed = topics.parse(topic)
            presence = decode(payload, ControllerPresence)
            if not isinstance(presence, ControllerPresence) or not isinstance(parsed, topics.ControllerTopic):
                return
            self._unheard_until = None
            self._link_model.refresh(self.name)
            self._tracker.on_presence(parsed.controller, presence, retained=retained)
            self.selector.on_controller(parsed.controller, presence, now, retained=retained)
            self._flush()
        self._run_actions()

    def acknowledged(self, number: int, has_subscriber: bool) -> None:
        if not has_subscriber and self._backlog.is_in_flight(number):
            self._backlog.requeue()
            self._unheard_until = self.process.now + _UNHEARD_RETRY_S
            self.process.after(_UNHEARD_RETRY_S, self._flush)
        else:
            self._backlog.mark_acked(number)
            self._flush()

    # --- events ------------------------------------------------------------------------------------------------------

    def on_changes(self, changes: Sequence[LinkChange]) -> None:
        """Handle changes of this node's link states. `changes` is empty if only a peer's view of a link has changed."""
        assert self.selector is not None
        now = self.process.now
        self._link_model.refresh(self.name)
        for change in changes:
            link = change.link
            siblings = self._links[link.peer]
            self._trace(self.name, f"{link.path} to {link.peer}: {change.old} → {change.new} ({change.reason})")
            if self._announcer.should_publish(link, siblings):
                self._event_seq += 1
                described = [self._describe(other) for other in siblings]
                self._queue_event(report.link_event(self.config, self.session, self._event_seq, link, described))
        self.selector.on_links(now)
        self._run_actions()

    def _tick(self) -> None:
        assert self.selector is not None
        self._timer_at = float("inf")
        self._link_model.refresh(self.name)
        self.selector.tick(self.process.now)
        self._run_actions()

    def _report(self) -> None:
        assert self.selector is not None
        now, batcher, etcd = self.process.now, self._batcher, self._etcd(self.name)
        self._link_model.refresh(self.name)
        links = [link for links in self._links.values() for link in links]
        other = self._event_seq, self._tracker.changes, self.selector.term, dict(self.selector.paths), dict(self.relays)
        batcher.observe(self._tracker.calm_load(), links, etcd, other, now)
        is_held = batcher.is_holding(now) and batcher.hold(_IDLE_MACHINE, now)
        if not is_held and (timing := batcher.plan(_REPORT_S, _IDLE_MACHINE, etcd, now)):
            self._send_report(timing, etcd)
        self.selector.tick(now)
        self._run_actions()
        self.process.after(_REPORT_S, self._report)

    def _send_report(self, timing: ReportTiming, etcd: Etcd | None) -> None:
        assert self.selector is not None
        assert self._client is not None
        self._report_seq += 1
        epoch, generation = self.selector.term
        message = Report(
            v=1,
            node=self.name,
            session=self.session,
            seq=self._report_seq,
            boot_id=self.boot_id,
            interval_s=timing.interval_s,
            hold_s=timing.hold_s,
            links=tuple(self._describe(link) for links in self._links.values() for link in links),
            etcd=etcd,
            unprotected=(),
            epoch=epoch,
            generation=generation,
            event_seq=self._event_seq,
        )
        self._client.publish(self._topics["report"], encode(message))
        self._announcer.mark_published(link for links in self._links.values() for link in links)

    # --- actions that path selection requests ------------------------------------------------------------------------

    def has_dead_link(self, peer: str) -> bool:
        return any(link.usability is Usability.DEAD for link in self._links[peer])

    def _run_actions(self) -> None:
        """Carry out the actions that `PathSelector` has queued. Call this after each use of the selector."""
        selector = self.selector
        assert selector is not None
        if not self._steer_due and selector.overrides != self._steering.overrides:
            self._steer_due = True
            self.process.after(self.steering_s * self._rng.uniform(0.5, 1.5), self._steer)
        for measure in selector.pop_measure_requests():
            self._link_model.measure(self.name, measure.peer, measure.path)
        for verify in selector.pop_verify_requests():
            self._trace(self.name, f"verifies {verify.path} to {verify.peer}")
            self._link_model.verify(self.name, verify.peer, verify.path)
            self.process.after(self._rng.uniform(0.01, 0.4), self._check, verify.peer, verify.path)
        for note in selector.pop_events():
            self._trace(self.name, f"{note.kind}: {note.text}")
            if note.kind is EventKind.REFLEX and note.peer in selector.state.reflex:
                self._observer.moved_alone(self, note.peer)
            self._emit_event(note.kind, note.text, note.peer)
        observed = selector.pop_observed()
        if observed is not None:
            self.output_fuse.step()
            self._retained["observed"] = encode(observed)
            if self._client is not None:
                self._client.publish(self._topics["observed"], self._retained["observed"], True)
        state = selector.pop_state()
        if state is not None:
            self.output_fuse.step()
            self.process.after(self._rng.uniform(0.001, 0.03), self._save, msgspec.json.encode(state))
        deadline = selector.deadline
        if deadline < self._timer_at:
            self._timer_at = deadline
            self.process.after(max(deadline - self.process.now, 0.0), self._tick)

    def _save(self, state: bytes) -> None:
        self.output_fuse.step()
        self.disk = state

    def _steer(self) -> None:
        selector = self.selector
        assert selector is not None
        self._steer_due = False
        outcome: SteeringOutcome | None = None
        drift: tuple[str, ...] = ()
        for peer in self._links:
            path = selector.overrides[peer]
            if self._steering.overrides.get(peer) != path:
                outcome = self._run_steering(self._steering.override(peer, path, selector.reason(peer)))
                drift += outcome.drift
        if outcome is not None:
            self._on_outcome(outcome, drift)

    def _on_outcome(self, outcome: SteeringOutcome, drift: tuple[str, ...]) -> None:
        assert self.selector is not None
        self._trace(self.name, f"kernel: {dict(outcome.paths)} {outcome.failed}")
        self.selector.on_kernel(self._steering.overrides, outcome.paths, outcome.failed, drift)
        self._run_actions()

    def _recheck(self) -> None:
        self._recheck_due = False
        outcome = self._run_steering(self._steering.reconcile(self._steering.overrides, "recheck"))
        self._on_outcome(outcome, outcome.drift)

    def _run_steering(self, operation: Coroutine[Any, Any, SteeringOutcome]) -> SteeringOutcome:
        try:
            return run(operation)
        finally:
            self._kernel_changed()

    def _kernel_changed(self) -> None:
        self._paths = None
        self._observer.steered(self)

    def on_proof(self, proof: VerificationResult) -> None:
        assert self.selector is not None
        self._trace(self.name, f"proof: {proof.path} to {proof.peer}: {proof.ok} ({proof.reason})")
        self.selector.on_proof(proof)
        self._run_actions()

    def on_gap(self, gap: TrafficGap) -> None:
        assert self.selector is not None
        self._trace(self.name, f"a gap of {gap.seconds:.3f} s on the way of {gap.peer} to {gap.path}")
        self.selector.on_gap(gap)
        self._run_actions()

    def _check(self, peer: str, tried: str) -> None:
        """Test whether the peer's service answers over the kernel's current path, as an agent does after a move."""
        assert self.selector is not None
        failed = (f"{peer}-api",) if (peer, self.paths()[peer]) in self.deaf_services else ()
        self.selector.on_checks(peer, tried, failed)
        self._run_actions()

    # --- outgoing messages -------------------------------------------------------------------------------------------

    def _describe(self, link: LinkMonitor) -> messages.Link:
        assert self.selector is not None
        return report.describe_link(link, self.process.now, self.selector.paths.get(link.peer, ""), self.relays)

    def _emit_event(self, kind: EventKind, text: str, peer: str = "") -> None:
        self._event_seq += 1
        self._queue_event(
            Event(
                v=1, node=self.name, session=self.session, seq=self._event_seq, kind=kind, text=text[:1000], peer=peer
            )
        )

    def _queue_event(self, event: Event) -> None:
        self._backlog.add(self.process.now, event)
        if self.event_delay_s:
            self.process.after(self.event_delay_s, self._flush)
        else:
            self._flush()

    def _flush(self) -> None:
        if self._client is None or not self._client.connected:
            return
        now = self.process.now
        if self._unheard_until is not None and now < self._unheard_until:
            return
        self._unheard_until = None
        while (event := self._backlog.peek(now)) is not None:
            self._numbers += 1
            self._client.publish(self._topics["event"], encode(event), False, self._numbers)
            self._backlog.mark_sent(self._numbers)
