"""The invariants that must hold in every simulated run. `DESCRIPTIONS` describes each; a violation ends the run.

They are checked after every event that can break them: an agent accepting a message, a controller publishing, a write
to a kernel. Time-dependent invariants are checked every half second, and recovery is checked at the end.

The checks never trust the product's own state where the simulation knows the truth: which links carry packets, which
path a kernel uses, and which program published what.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

import msgspec

from sim import settings
from sim.defects import UsabilityChecks
from sim.harm_checks import HarmChecks
from sim.incident_checks import IncidentChecks
from sim.kernel import run
from sim.move_checks import MoveChecks
from sim.path_checks import PathChecks
from vagus_agent.failover.routing import steering
from vagus_agent.links.assigned.state import SelectorState
from vagus_agent.links.link import DOWN, UNKNOWN
from vagus_protocol import topics
from vagus_protocol.codec import Rejected
from vagus_protocol.messages import Desired
from vagus_protocol.signing import open_sealed

if TYPE_CHECKING:
    from sim.agent import SimAgent
    from sim.controller import SimController
    from sim.world import World

DESCRIPTIONS: Final = {
    "no-stale-desired": "An agent accepts a `Desired` message only if it is newer than the one saved on its disk.",
    "known-author": "An agent accepts only messages that a controller of this fleet signed for this node.",
    "one-leader-per-epoch": "Within an epoch, an agent follows a single run of a single controller. In the end, all "
    "agents follow the leader.",
    "ends-agree": "If the only faults are controller failures, replayed messages and restored disks, the two ends of "
    "a pair use different paths for at most one probe interval plus one message delay.",
    "converges": "Within a bounded time after the last fault, both ends of every pair use the same path.",
    "leader-known": "Within a bounded time after the last fault, every agent knows whether it has a leader.",
    "no-dead-path": "A pair does not stay on a dead path for long if another path works and failover is allowed.",
    "no-harm": "A pair that Tailscale alone would connect is connected within 30 s of the latest fault, whatever is "
    "broken in vagus, unless the owner has forbidden automatic moves. Neither a starting agent nor a clone "
    "disconnects it.",
    "no-unusable-path": "Traffic never moves to, or stays on, a path that is shown as unusable while another is shown "
    "as proven, unless an operator's command or setting keeps it there.",
    "no-move-while-held": "A controller never moves a pair automatically while one of its nodes is paused, in "
    "maintenance or opted out, or while moves need an operator's approval.",
    "permit-needed": "An agent that has a leader moves a peer on its own only if its latest `Desired` message has a "
    "permit, the peer's agent is silent, it returns from a dead backup, or it offered the move without a leader. "
    "A controller withdraws the permit, and stops packet copies, when it may not move the pair itself.",
    "permit-is-failover": "A move under a valid permit is recorded as a failover, not as an adoption, whichever of "
    "the agent's messages arrives first.",
    "only-with-cause": "A pair leaves its primary path automatically only if that path or one of its nodes had a "
    "fault, even when quorum is lost.",
    "quorum-regained": "Within a bounded time after the last fault, etcd members use paths that give them a quorum.",
    "drill-only-when-healthy": "No drill starts or continues during a pause or while another pair is off its primary "
    "path, and no drill starts while quorum is lost.",
    "drill-leaves-nothing": "A drill's move is never confirmed, unless the path that it left has died.",
    "moves-bounded": "The number of faults bounds how often a node's traffic to a peer changes path.",
    "own-prefixes-only": "Every route with vagus's protocol number is for a configured prefix and is in vagus's table.",
    "trial-ends": "An unconfirmed trial ends by its deadline.",
    "clear-leaves-nothing": "Clearing removes all of vagus's routes and rules, and no others.",
    "incident-ends": "An incident closes within a bounded time after its fault has ended.",
    "one-incident": "Each cause has at most one open incident, and each trouble belongs to only one incident.",
    "notified-once": "A controller never sends two notifications for one event, even across restarts and takeovers.",
    "last-notification-true": "Once the fleet is stable, the last notification about each subject is true, and every "
    "ongoing fault has been notified.",
    "alarm-with-cause": "No incident opens and no notification is sent without a real fault.",
    "no-exception": "The product never raises an exception.",
}
# Extra seconds added to deadlines. A kernel write takes time, and an agent notices some changes only when it prepares
# its next report.
_SLACK_S: Final = 0.5
# When an agent leaves a dead path with the controller's permission, the agent reports the move in an event. The event
# may take this many seconds to arrive. During that time, the controller must not record the move as "adopt", which
# means a move without permission.
_IN_FLIGHT_S: Final = 1.0
_BASE_MOVES: Final = 4
_MOVES_PER_FAULT: Final = 1


class Violation(Exception):
    """The invariant `name` was violated at `at` seconds of virtual time."""

    def __init__(self, name: str, at: float, text: str) -> None:
        super().__init__(f"{name} at {at:.3f} s: {text}")
        self.name, self.at, self.text = name, at, text


@dataclass
class _AcceptedTrial:
    """A move that a node has accepted but that is not confirmed yet. Its timeout started at `since`."""

    path: str
    epoch: int
    within_s: float
    since: float
    drill: bool = False


@dataclass
class _AgentRecord:
    """The simulation's record of one agent, built from the messages it accepted since its disk was last replaced."""

    term: tuple[int, int] = (0, 0)
    # The name and session ID of the controller that the agent currently obeys.
    leader: str = ""
    confirmed: dict[str, str] = field(default_factory=dict)
    trials: dict[str, _AcceptedTrial] = field(default_factory=dict)
    paths: dict[str, str] = field(default_factory=dict)
    moves: dict[str, int] = field(default_factory=dict)


class Invariants:
    def __init__(self, world: World) -> None:
        self._world = world
        self._records: dict[str, _AgentRecord] = {}
        # Maps each signed message to (the controller that sent it, that controller's start count, the receiving node).
        self._authors: dict[bytes, tuple[str, int, str]] = {}
        # Maps (node, epoch, generation, controller and session) to the peers for which that message gave the node a
        # permit: the permission to leave a dead path by itself.
        self._permits: dict[tuple[str, int, int, str], set[str]] = {}
        # Maps (node, peer) to the last move that the node made with the controller's permission. The value is (time of
        # the move, epoch of the permission, controller that granted it).
        self._permitted_moves: dict[tuple[str, str], tuple[float, int, str]] = {}
        self._move_checks = MoveChecks(world, self.fail, lambda node: self._record_of(world.agents[node]).confirmed)
        self._incident_checks = IncidentChecks(world, self.fail)
        self._usability_checks = UsabilityChecks(world, self.fail)
        self._path_checks = PathChecks(world, self.fail)
        self._harm_checks = HarmChecks(world, self.fail)
        self.routes_adopted = self._harm_checks.routes_adopted
        self.incident, self.notification, self.lingering = (
            self._incident_checks.incident,
            self._incident_checks.notification,
            self._incident_checks.lingering,
        )
        self.incidents_restored = self._incident_checks.incidents_restored
        self._faults = 0
        # The earliest time at which a time-dependent invariant can be violated.
        self._next_due = float("inf")

    def fail(self, name: str, text: str) -> None:
        raise Violation(name, self._world.scheduler.now, f"{text}. {DESCRIPTIONS[name]}")

    # --- events ------------------------------------------------------------------------------------------------------

    def fault(self, kind: str, args: tuple[object, ...]) -> None:
        self._faults += 1
        self._move_checks.fault(kind, args)
        self._incident_checks.fault(kind, args)

    def command_requested(self, lasts_s: float) -> None:
        """Record an operator command, which may cause moves for the next `lasts_s` seconds."""
        self._move_checks.manual_until = max(self._move_checks.manual_until, self._world.scheduler.now + lasts_s)

    def drill_requested(self) -> None:
        """Record that a drill (a rehearsed failover) was requested.

        An invariant limits how often a pair may move, and each fault allows one more move. A drill moves a pair to the
        backup and back, so it allows two more.
        """
        self._faults += 2
        self._incident_checks.drill_requested()

    def published(self, sender: str, topic: str, payload: bytes) -> None:
        """Keep a message that the broker accepted, so that a later fault can replay it."""
        if topic.endswith(("/desired", "/observed")) or "/controllers/" in topic:
            self._world.broker.history.append((topic, payload))

    def controller_published(self, controller: SimController, topic: str, payload: bytes) -> None:
        """Record and check a `Desired` message that a controller publishes. Other messages are ignored."""
        parsed = topics.parse(topic)
        if not isinstance(parsed, topics.NodeTopic) or parsed.leaf != "desired":
            return
        desired = open_sealed(payload, settings.key(parsed.node), settings.FLEET, parsed.node)
        assert not isinstance(desired, Rejected), desired
        self._authors[payload] = (controller.name, controller.runs, parsed.node)
        key = (parsed.node, desired.epoch, desired.generation, f"{desired.controller} {desired.session}")
        self._permits[key] = {peer for peer, assignment in desired.assignments.items() if assignment.permit}
        if any(assignment.trial for assignment in desired.assignments.values()):
            self._world.trial_published()
        self._move_checks.desired_published(controller, desired)
        self._usability_checks.desired_published(controller, desired)

    def moved_alone(self, agent: SimAgent, peer: str) -> None:
        record = self._record_of(agent)
        permitted = peer in self._permits.get((agent.name, *record.term, record.leader), ())
        is_peer_silent = all(link.state in (DOWN, UNKNOWN) for link in agent.core.links.by_peer[peer])
        may_return = agent.may_copy(peer) and agent.core.selector.overrides[peer] == settings.PATHS[0]
        # An offer stands although the leader returns, because the peer may already have moved its end.
        is_orphaned = agent.orphaned or peer in agent.offered_as_orphan
        if agent.config.reflex != "always" and not (is_orphaned or permitted or is_peer_silent or may_return):
            self.fail("permit-needed", f"{agent.name} moves {peer} without a permit, in term {record.term}")
        # Remember the move only if the path was dead, because the controller's permission covers nothing else. With the
        # setting `reflex = "always"`, an agent also leaves a path that merely blocks a port. The controller may record
        # such a move as made without permission.
        if permitted and agent.has_dead_link(peer) and not is_peer_silent:
            self._permitted_moves[agent.name, peer] = (self._world.scheduler.now, record.term[0], record.leader)

    def adopted(self, controller: SimController, subject: str) -> None:
        engine = controller.engine
        assert engine is not None
        a, b = subject.split("--")
        leader = (engine.leadership.epoch, f"{engine.config.name} {engine.session}")
        for node, peer in ((a, b), (b, a)):
            move = self._permitted_moves.get((node, peer))
            is_recent = move is not None and move[1:] == leader and self._world.scheduler.now - move[0] < _IN_FLIGHT_S
            if is_recent and engine.failover.permits.covers((a, b)):
                self.fail(
                    "permit-is-failover", f"{controller.name} adopts {subject}, although {node} moved it with a permit"
                )

    def agent_ended(self, agent: SimAgent) -> None:
        self._move_checks.agent_changed(agent.name)
        self._incident_checks.agent_changed(agent.name)
        self._path_checks.agent_ended(agent)

    def agent_started(self, agent: SimAgent) -> None:
        self._move_checks.agent_changed(agent.name)
        self._incident_checks.agent_changed(agent.name)
        now = self._world.scheduler.now
        state = msgspec.json.decode(agent.disk, type=SelectorState) if agent.disk else SelectorState()
        record = self._record_of(agent)
        record.term = (state.epoch, state.generation)
        record.leader = state.author
        record.confirmed = dict(state.assignments)
        record.trials = {
            peer: _AcceptedTrial(saved.path, saved.epoch, saved.within_s, now)
            for peer, saved in state.trials.items()
            if saved.running
        }
        self._schedule_deadlines(record)

    def accepted(self, agent: SimAgent, payload: bytes) -> None:
        author = self._authors.get(payload)
        if author is None or author[2] != agent.name:
            self.fail("known-author", f"{agent.name} accepted {payload[:200]!r}")
        assert author is not None
        desired = open_sealed(payload, settings.key(agent.name), settings.FLEET, agent.name)
        assert isinstance(desired, Desired)
        record, term = self._record_of(agent), (desired.epoch, desired.generation)
        if term <= record.term:
            self.fail("no-stale-desired", f"{agent.name} accepted {term} after {record.term}")
        leader = f"{desired.controller} {desired.session}"
        if desired.epoch == record.term[0] and record.leader not in ("", leader):
            self.fail(
                "one-leader-per-epoch",
                f"in epoch {desired.epoch}, {agent.name} follows {leader} after following {record.leader}",
            )
        record.term, record.leader = term, leader
        trials: dict[str, _AcceptedTrial] = {}
        for peer, assignment in desired.assignments.items():
            running = record.trials.get(peer)
            if not assignment.trial:
                confirmed_path = record.confirmed.get(peer, settings.PATHS[0])
                drilled = running is not None and running.drill and running.path == assignment.path != confirmed_path
                if drilled and not self._move_checks.has_cause(agent.name, peer, confirmed_path):
                    self.fail(
                        "drill-leaves-nothing",
                        f"{agent.name} → {peer} stays on {assignment.path} after a drill ({assignment.reason})",
                    )
                record.confirmed[peer] = assignment.path
            elif running is not None and (running.path, running.epoch) == (assignment.path, desired.epoch):
                trials[peer] = running
            else:
                now = self._world.scheduler.now
                trials[peer] = _AcceptedTrial(
                    assignment.path, desired.epoch, desired.confirm_within_s, now, assignment.drill
                )
        record.trials = trials
        self._schedule_deadlines(record)

    def steered(self, agent: SimAgent) -> None:
        self._check_own_routes(agent)
        record = self._record_of(agent)
        for peer, path in agent.paths().items():
            if record.paths.get(peer, path) != path:
                record.moves[peer] = record.moves.get(peer, 0) + 1
                if record.moves[peer] > _BASE_MOVES + _MOVES_PER_FAULT * self._faults:
                    self.fail(
                        "moves-bounded",
                        f"{agent.name} → {peer} moved {record.moves[peer]} times for {self._faults} faults",
                    )
            record.paths[peer] = path
        self._next_due = min(self._next_due, self._path_checks.steered(agent))

    # --- time-dependent checks ---------------------------------------------------------------------------------------

    def check(self) -> None:
        """Run the deadline checks that are due. The scheduler calls this after every event."""
        if self._world.scheduler.now >= self._next_due:
            self._next_due = float("inf")
            for agent in self._world.agents.values():
                self._check_trial_deadlines(agent)
            self._next_due = min(self._next_due, self._path_checks.check())

    def check_periodic(self) -> None:
        """Run the checks that no event triggers. `World` calls this twice a second."""
        for controller in self._world.controllers.values():
            self._move_checks.check_running_drill(controller)
            self._move_checks.check_permits(controller)
            self._incident_checks.check(controller)
        self._path_checks.check_dead_paths()
        self._usability_checks.check()
        self._harm_checks.check()

    def _schedule_deadlines(self, record: _AgentRecord) -> None:
        for trial in record.trials.values():
            self._next_due = min(self._next_due, trial.since + trial.within_s + _SLACK_S)

    def _check_trial_deadlines(self, agent: SimAgent) -> None:
        now = self._world.scheduler.now
        record = self._record_of(agent)
        for peer, trial in record.trials.items():
            deadline = max(trial.since + trial.within_s, agent.able_since) + _SLACK_S + 2 * agent.steering_s
            confirmed_path = record.confirmed.get(peer, settings.PATHS[0])
            if trial.path == confirmed_path:
                continue
            if now < deadline or not agent.able:
                self._next_due = min(self._next_due, max(deadline, now + 0.5))
                continue
            assert agent.selector is not None
            held_by_reflex = agent.selector.observed.reflex.get(peer) == trial.path
            if (
                agent.paths()[peer] == trial.path
                and not held_by_reflex
                and self._world.network.interfaces[agent.name, confirmed_path]
            ):
                self.fail(
                    "trial-ends",
                    f"{agent.name} still routes {peer} over {trial.path}, on trial since {trial.since:.3f} s for "
                    f"{trial.within_s:g} s and not confirmed; it should be back on {confirmed_path}",
                )

    # --- kernels -----------------------------------------------------------------------------------------------------

    def _check_own_routes(self, agent: SimAgent) -> None:
        allowed = {f"{settings.address(peer.name)}/32" for peer in agent.config.peers}
        allowed |= {settings.lan(peer.name) for peer in agent.config.peers}
        interfaces = {path.interface for path in agent.config.paths}
        for route in agent.kernel.written:
            if route.destination not in allowed or (route.kind == "unicast" and route.device not in interfaces):
                self.fail("own-prefixes-only", f"{agent.name} wrote {route}")
        agent.kernel.written.clear()

    def _check_clear(self, agent: SimAgent) -> None:
        kernel = agent.kernel
        before = kernel.foreign()
        run(steering.clear(kernel, agent.config, overrides_only=False))
        routes, rules = kernel.ours()
        if routes or rules:
            self.fail("clear-leaves-nothing", f"{agent.name} still has {', '.join(map(str, (*routes, *rules)))}")
        if kernel.foreign() != before:
            self.fail("clear-leaves-nothing", f"{agent.name} removed another program's route or rule")

    # --- checks at the end of a run ----------------------------------------------------------------------------------

    def is_settled(self) -> bool:
        """Return whether the fleet has settled, with nothing broken or in progress."""
        world = self._world
        for agent in world.agents.values():
            if not agent.able or not agent.connected or agent.busy:
                return False
        leading = [controller for controller in world.controllers.values() if controller.leads]
        if not world.abandoned and not (len(leading) == 1 and leading[0].is_active_leader):
            return False
        unsettled = (
            self._agents_misjudging_leader()
            or self._agents_off_leader()
            or self.lacks_quorum()
            or self._usability_checks.pending
        )
        return not unsettled and not any(self._pair_violation(a, b) for a, b in self._pairs())

    def lacks_quorum(self) -> bool:
        """Return whether etcd has no quorum although a controller could restore it."""
        world = self._world
        led = not world.abandoned and not world.schedule.opted_out and world.schedule.without is None
        return led and bool(world.etcd.members) and not world.etcd.has_quorum

    def _agents_off_leader(self) -> list[str]:
        """Return the agents that have not yet accepted a decision made since the current leader took over."""
        leading = [
            controller.engine
            for controller in self._world.controllers.values()
            if controller.leads and controller.engine is not None
        ]
        leaders = {(engine.leadership.epoch, f"{engine.config.name} {engine.session}") for engine in leading}
        records = ((name, self._record_of(agent)) for name, agent in self._world.agents.items())
        return [name for name, record in records if leaders and (record.term[0], record.leader) not in leaders]

    def _agents_misjudging_leader(self) -> list[str]:
        """Return the agents that are wrong about whether a controller is leading the fleet."""
        led = not self._world.abandoned
        return [agent.name for agent in self._world.agents.values() if agent.orphaned == led]

    def _pairs(self) -> list[tuple[str, str]]:
        nodes = self._world.schedule.nodes
        return [(a, b) for a in nodes for b in nodes if a < b]

    def _pair_violation(self, a: str, b: str) -> tuple[str, str] | None:
        """Return (invariant, description) if the pair currently violates an invariant, otherwise None."""
        world = self._world
        ends = world.agents[a].paths()[b], world.agents[b].paths()[a]
        alive = [path for path in world.offered(a, b) if world.network.both_ways(a, b, path)]
        led = not world.abandoned
        if not led and world.schedule.reflex == "off":
            return None
        # The controller never moves a pair whose node has opted out of automatic moves.
        left_alone = led and world.schedule.opted_out in (a, b)
        for node, path in zip((a, b), ends, strict=True):
            if alive and path not in alive and not left_alone:
                return "no-dead-path", f"{node} uses {path or 'no path'}, which is dead, while {alive[0]} works"
        if led and ends[0] != ends[1]:
            return "converges", f"{a} uses {ends[0]}, but {b} uses {ends[1]}"
        return None

    def check_final(self) -> None:
        for a, b in self._pairs():
            violation = self._pair_violation(a, b)
            if violation is not None:
                since = self._world.scheduler.now - self._world.last_fault_at
                self.fail(violation[0], f"{a}--{b}, {since:.1f} s after the last fault: {violation[1]}")
        for name in self._agents_off_leader():
            self.fail(
                "one-leader-per-epoch",
                f"{name} follows {self._records[name].leader} in epoch {self._records[name].term[0]}",
            )
        for name in self._agents_misjudging_leader():
            belief = "no leader" if self._world.agents[name].orphaned else "a leader"
            self.fail("leader-known", f"{name} wrongly believes that it has {belief}")
        if self.lacks_quorum():
            self.fail("quorum-regained", f"leader {self._world.etcd.leader or 'none'}")
        self._incident_checks.check_final()
        for agent in self._world.agents.values():
            self._check_clear(agent)

    def _record_of(self, agent: SimAgent) -> _AgentRecord:
        record = self._records.get(agent.name)
        if record is None:
            record = self._records[agent.name] = _AgentRecord()
        return record
