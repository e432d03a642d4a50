"""A simulated node. It runs the agent's real core and routing code, on a fake kernel, network and disk."""

from __future__ import annotations

import logging
import random
from collections.abc import Callable, Coroutine, Mapping, Sequence
from math import inf
from types import SimpleNamespace
from typing import Any, Protocol

import msgspec
from msgspec.structs import replace

from sim import settings
from sim.broker import SimBroker, SimClient
from sim.kernel import SimKernel, run
from sim.links import LinkModel
from sim.scheduler import Fuse, Scheduler, SimProcess
from vagus_agent.config import Config
from vagus_agent.failover.routing import layout
from vagus_agent.failover.routing.steering import Steering
from vagus_agent.failover.selection.selector import PathSelector
from vagus_agent.links.assigned.follower import SelectorEvent
from vagus_agent.links.assigned.state import SelectorState
from vagus_agent.links.link import LinkChange, LinkMonitor
from vagus_agent.links.prober import ProbeDatagram
from vagus_agent.links.routes.lookup import SteeringOutcome
from vagus_agent.loop.core.engine import AgentCore
from vagus_agent.overlay.checks import TailscaleConnection
from vagus_agent.uplink import report
from vagus_agent.uplink.backlog import Backlog
from vagus_protocol import __version__, messages, topics
from vagus_protocol.brokers import AGENT_KEEPALIVE_S
from vagus_protocol.codec import decode, encode
from vagus_protocol.messages import ControllerPresence, Etcd, Event, EventKind, System, Unprotected, UnprotectedCode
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

    def routes_adopted(self, agent: SimAgent, returned: list[str]) -> None:
        """Check the first routes of a starting agent. The fallback had left the peers in `returned` to Tailscale."""

    def accepted(self, agent: SimAgent, payload: bytes) -> None: ...

    def moved_alone(self, agent: SimAgent, peer: str) -> None: ...

    def agent_ended(self, agent: SimAgent) -> None: ...

    def steered(self, agent: SimAgent) -> None:
        """Check the invariants about routes, because the agent may just have changed its routes."""


class NullObserver:
    def __getattr__(self, name: str) -> Callable[..., None]:
        return lambda *_: None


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
        self.is_booted = True
        # See `FaultSchedule.bound`. The simulation leaves out how the other agents learn of the server.
        self.bound = ""
        # `SimHost` sets these callbacks to do what systemd does.
        self.on_exit = self.on_freeze = lambda: None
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
        # Adds the fields that only some simulations model.
        self.complete_report: Callable[[messages.Report], messages.Report] = lambda report: report
        self.describe_link = report.describe_link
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
        self.is_booted = True
        self.able_since = self._scheduler.now
        now = self.process.now
        self.session = f"{self._rng.getrandbits(32):08x}"
        self.trace(f"starts, session {self.session}")
        self.write_fuse.left = self.output_fuse.left = None
        self._backlog = Backlog(500)
        self._numbers = self._event_seq = 0
        # The peers to which the agent made its latest offer of a provisional move while it had no leader.
        self.offered_as_orphan: set[str] = set()
        self._unheard_until: float | None = None
        self._announced_at = -10.0
        self._retained: dict[topics.NodeLeaf, bytes] = {}
        self._steer_due = self._recheck_due = False
        self._timer_at = float("inf")
        self._steering = Steering(self.kernel, self.config, _log)
        run(self._steering.open())
        core = self.core = AgentCore(
            self.config,
            self._link_model.start(self),
            PathSelector,
            key=settings.key(self.name),
            session=self.session,
            protected=lambda: self._link_model.protected(self.process.name),
            origin=now,
            now=now,
        )
        core.prober.offers_move = self._offer_move
        core.outbox, self._links = self, core.links.by_peer
        selector = self.selector = core.selector
        self._observer.agent_started(self)
        state = msgspec.json.decode(self.disk, type=SelectorState) if self.disk else SelectorState()
        returned = self._returned_peers()
        core.adopt_routes(state, run(self._steering.installed_overrides()), now)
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
        self._retained["presence"] = encode(
            report.online_presence(self.config, self.session, self.boot_id, __version__)
        )
        outcome = self._run_steering(self._steering.reconcile(selector.overrides, "start"))
        self._observer.routes_adopted(self, returned)
        selector.on_kernel(self._steering.overrides, outcome.paths, outcome.failed, outcome.drift)
        self.glance_at_traffic()
        core.start(now)
        self._client.start()
        self.process.after(self._rng.uniform(0.0, _REPORT_S), self._report)

    def _returned_peers(self) -> list[str]:
        routes = self.kernel.ours()[0]
        return [
            peer.name
            for peer in self.config.peers
            if [route.metric for route in routes if route.destination == f"{peer.addresses[0]}/32"]
            == [layout.PRIMARY_METRIC]
        ]

    def trace(self, text: str) -> None:
        self._trace(self.process.name, text)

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
            self.trace("the machine reboots" if reboot else "the agent crashes")
            self.process.stop()
            self._observer.agent_ended(self)
            self.selector = None
            self._link_model.stop(self.process.name)
            if self._client is not None:
                self._broker.crashed(self._client, reboot)
                self._client = None
            self.on_exit()
        if reboot:
            self.is_booted = False
            self.on_exit()
            self.process.clock_offset = self._rng.uniform(0.0, 1e5)
            self.kernel.reboot()
            self._kernel_changed()

    def freeze(self) -> None:
        if self.process.awake and self._client is not None:
            self.process.freeze()
            self.on_freeze()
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
        self.core.on_session(SimpleNamespace(name="broker"), self.process.now)

    def session_lost(self, reason: str) -> None:
        assert self.selector is not None
        self._backlog.requeue()
        self.core.on_session(None, self.process.now)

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
            self._link_model.refresh(self.name)
            self._received = payload, self.selector.term
            self.core.on_desired(payload, now)
        else:
            parsed = topics.parse(topic)
            presence = decode(payload, ControllerPresence)
            if not isinstance(presence, ControllerPresence) or not isinstance(parsed, topics.ControllerTopic):
                return
            self._unheard_until = None
            self._link_model.refresh(self.name)
            self._flush()
            self.core.on_controller(parsed.controller, presence, now, retained=retained)

    def acknowledged(self, number: int, has_subscriber: bool) -> None:
        if not has_subscriber and self._backlog.is_in_flight(number):
            self._backlog.requeue()
            self._unheard_until = self.process.now + _UNHEARD_RETRY_S
            self.process.after(_UNHEARD_RETRY_S, self._flush)
        else:
            self._backlog.mark_acked(number)
            self._flush()

    # --- reports -----------------------------------------------------------------------------------------------------

    def _report(self) -> None:
        assert self._client is not None
        core, now, etcd = self.core, self.process.now, self._etcd(self.name)
        self._link_model.refresh(self.name)
        is_bound = self.name == self.bound
        core.on_dropping(frozenset(peer for peer in self._links if is_bound or peer == self.bound), now)
        may_hold = core.may_hold_report(etcd, (self._event_seq, dict(self.relays)), now)
        if not (may_hold and core.hold_report(_IDLE_MACHINE, _IDLE_MACHINE, now)):
            if due := core.next_report(_REPORT_S, _IDLE_MACHINE, etcd, False, now):
                links = tuple(map(self._describe, core.links.all))
                found = (Unprotected(code=UnprotectedCode.BOUND_SERVICE, ports=(80,)),) if is_bound else ()
                due = replace(due, boot_id=self.boot_id, links=links, unprotected=found, event_seq=self._event_seq)
                # The simulation has no machine to measure.
                due = self.complete_report(replace(due, system=None, samples=(), broker=""))
                self._client.publish(self._topics["report"], encode(due))
            core.review_paths(now)
        self.process.after(_REPORT_S, self._report)

    def has_dead_link(self, peer: str) -> bool:
        return any(link.usability is Usability.DEAD for link in self._links[peer])

    # --- the core's actions (`AgentOutbox`) --------------------------------------------------------------------------

    def tick_at(self, deadline: float) -> None:
        if deadline < self._timer_at:
            self._timer_at = deadline
            # The microsecond makes up for rounding between the scheduler's clock and that of the process.
            self.process.after(max(deadline - self.process.now, 0.0) + 1e-6, self._tick, deadline)

    def _tick(self, deadline: float) -> None:
        if deadline == self._timer_at:
            self._timer_at = inf
            self._link_model.refresh(self.name)
            self.core.tick(self.process.now)

    def poll_prober(self) -> None:
        self._link_model.wake(self.process.name)

    def send_probes(self, datagrams: Sequence[ProbeDatagram]) -> None:
        self._link_model.send(self.process.name, datagrams)

    def glance_at_traffic(self) -> None:
        self._link_model.glance_at_traffic(self.process.name)

    def send_ping(self, link: LinkMonitor, with_tailscale: bool) -> None:
        network, ends = self._link_model.network, (self.name, link.peer)
        if ends not in network.refused and network.delivers(*ends[::-1]) and network.passes(*ends, link.path):
            self.process.after(2 * network.delay(*ends, link.path), link.pings.on_reply)
        if with_tailscale:
            answered = network.tailscale_connects(*ends)
            self.process.after(0.1, lambda: self.core.on_tailscale_ping(link, answered, self.process.now))

    def stop_pings(self) -> None:
        """Do nothing, because simulated pings need no sockets."""

    def search_direct_way(self, link: LinkMonitor) -> None:
        self._link_model.search_direct_way(self.name, link.peer)
        if self._link_model.network.both_ways(self.name, link.peer, link.path):
            took_s = 2 * self._link_model.network.delay(self.name, link.peer, link.path)
            self.process.after(took_s, lambda: self.core.on_searched(link, self.process.now))

    def wake_jobs(self, wakeups: object) -> None:
        """Do nothing, because only the core's own jobs are simulated."""

    def on_accepted(self, desired: messages.Desired) -> None:
        payload, term_before = self._received
        if self.core.selector.term != term_before:
            self._observer.accepted(self, payload)

    def publish_links(self, changes: Sequence[LinkChange], news: Sequence[LinkMonitor]) -> None:
        for change in changes:
            self.trace(f"{change.link.path} to {change.link.peer}: {change.old} → {change.new} ({change.reason})")
        for link in news:
            self._event_seq += 1
            described = [self._describe(other) for other in self._links[link.peer]]
            self._queue_event(report.link_event(self.config, self.session, self._event_seq, link, described))

    def _offer_move(self, peer: str) -> bool:
        is_offered = self.core.selector.offers_provisional_move(peer)
        (self.offered_as_orphan.add if is_offered and self.orphaned else self.offered_as_orphan.discard)(peer)
        return is_offered

    def publish_event(self, event: SelectorEvent) -> None:
        self.trace(f"{event.kind}: {event.text}")
        if event.kind is EventKind.REFLEX and event.peer in self.core.selector.state.reflex:
            self._observer.moved_alone(self, event.peer)
        self._emit_event(event.kind, event.text, event.peer)

    def publish_observed(self, observed: messages.Observed) -> None:
        self.output_fuse.step()
        self._retained["observed"] = encode(observed)
        if self._client is not None:
            self._client.publish(self._topics["observed"], self._retained["observed"], True)

    def save_state(self) -> None:
        self.output_fuse.step()
        self.process.after(self._rng.uniform(0.001, 0.03), self._save, msgspec.json.encode(self.core.selector.state))

    def _save(self, state: bytes) -> None:
        self.output_fuse.step()
        self.disk = state

    def check_services(self, peer: str, path: str) -> None:
        self.trace(f"verifies {path} to {peer}")
        self.process.after(self._rng.uniform(0.01, 0.4), self._check, peer, path)

    def _check(self, peer: str, tried: str) -> None:
        failed = (f"{peer}-api",) if (peer, self.paths()[peer]) in self.deaf_services else ()
        self.core.on_checks(peer, tried, failed, self.process.now)

    def write_routes(self) -> None:
        if not self._steer_due:
            self._steer_due = True
            self.process.after(self.steering_s * self._rng.uniform(0.5, 1.5), self._steer)

    def _steer(self) -> None:
        self._steer_due = False
        pending = self.core.pending_routes(lambda: self._steering.overrides)
        if (outcome := self._run_steering(self._steering.override_all(pending))) is not None:
            self._on_outcome(outcome)

    def _on_outcome(self, outcome: SteeringOutcome) -> None:
        self.trace(f"kernel: {dict(outcome.paths)} {outcome.failed}")
        self.core.on_routes(self._steering.overrides, outcome, self.process.now)

    def _recheck(self) -> None:
        self._recheck_due = False
        self._on_outcome(self._run_steering(self._steering.reconcile(self._steering.overrides, "recheck")))

    def _run_steering(self, operation: Coroutine[Any, Any, SteeringOutcome]) -> SteeringOutcome:
        try:
            return run(operation)
        finally:
            self._kernel_changed()

    def _kernel_changed(self) -> None:
        self._paths = None
        self._observer.steered(self)

    # --- outgoing messages -------------------------------------------------------------------------------------------

    def _describe(self, link: LinkMonitor) -> messages.Link:
        assert self.selector is not None
        return self.describe_link(link, self.process.now, self.selector.paths.get(link.peer, ""), self.relays)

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
