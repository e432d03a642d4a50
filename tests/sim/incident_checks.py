"""Checks the controller's incidents and notifications against the faults that the simulation injected."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from sim.inbox import NotificationInbox
from vagus_controller.core.assessment.problem import Key
from vagus_controller.core.detect.subject import as_link, key_name, parse_key
from vagus_controller.core.incidents.causes import MAX_SETTLE_S
from vagus_controller.core.incidents.incident import Incident
from vagus_controller.core.incidents.occurrences import MIN_QUIET_S
from vagus_controller.core.incidents.scopes import IncidentCause
from vagus_controller.models.records import SEVERITY_ORDER, CauseView, IncidentView, Severity

if TYPE_CHECKING:
    from sim.controller import SimController
    from sim.world import World
    from vagus_controller.core.notifications.notification import Notification

Pair = tuple[str, str]

# Maximum seconds between the end of a fault and the opening of its incident. The controller delays an incident to
# collect related problems, and a detector may still be using data from before the repair.
_RECENT_S: Final = MAX_SETTLE_S + 15.0
# Seconds for which a repaired link may still be reported as lossy or reordering. The agents' statistics cover the last
# minute, and 5 s are slack.
_MINUTE_S: Final = 65.0
# The controller holds some notifications back for minutes. To collect them, its incident tracking is run again at each
# of these times, in seconds after the end of the simulation.
_DRAIN_TIMES_S: Final = (*range(5, 50, 5), *range(50, round(MIN_QUIET_S) + 200, 25))
_AGENT_FAULTS: Final = ("agent_freezes", "agent_thaws")
_ETCD_FAULTS: Final = ("etcd_stops", "etcd_starts")
_UPLINK_FAULTS: Final = ("cut_broker", "restore_broker", "slow_broker", "isolate", "rejoin", "split", "unite")
_BROKER_FAULTS: Final = ("broker_stops", "broker_starts")
_CONTROLLER_FAULTS: Final = ("controller_freezes", "controller_thaws")


class IncidentChecks:
    """Checks the invariants about incidents and notifications. It calls `fail(invariant, text)` on a violation."""

    def __init__(self, world: World, fail: Callable[[str, str], None]) -> None:
        self._world, self._fail = world, fail
        # Maps each simulated component, such as a link or an agent, to the time when it last broke or was repaired.
        self._disturbed: dict[tuple[str, ...], float] = {}
        # The agents that have started at least once.
        self._agents: set[str] = set()
        # Maps (controller, disk generation, incident) to the severity that was last sent, and whether the recovery was
        # sent. The disk generation counts how often the controller's disk was lost or restored.
        self._notified: dict[tuple[str, int, int], tuple[Severity, bool]] = {}
        self._known: set[tuple[str, int, int]] = set()
        # Both mappings have the same keys as `_notified`. `_critical` holds each incident's critical problems.
        # `_unnotified` counts how often an incident gained a critical problem that no notification has reported yet.
        self._critical: dict[tuple[str, int, int], set[tuple[str, str]]] = {}
        self._unnotified: Counter[tuple[str, int, int]] = Counter()
        # The incidents that have reopened since their recovery was sent. If such an incident ends at once, the channel
        # gets only another recovery.
        self._reopened: set[tuple[str, int, int]] = set()
        self._inbox = NotificationInbox(world, self._is_real_fault)
        self._last: dict[tuple[str, int, int], Notification] = {}
        world.network.watchers.append(lambda a, b, path: self._mark_disturbed("wire", *sorted((a, b)), path))

    # --- events ------------------------------------------------------------------------------------------------------

    def _mark_disturbed(self, *part: str) -> None:
        self._disturbed[part] = self._world.scheduler.now

    def agent_changed(self, node: str) -> None:
        """Record that an agent started or stopped. A stop or a restart can justify an alert; the first start cannot."""
        self._mark_disturbed("agent", node)
        if node in self._agents:
            self._mark_disturbed("agent again", node)
        self._agents.add(node)

    def drill_requested(self) -> None:
        """Record that a drill (a rehearsed failover) was requested. An incident about a failed drill is now allowed."""
        self._mark_disturbed("drill")

    def fault(self, kind: str, args: tuple[object, ...]) -> None:
        names = [str(arg) for arg in args]
        if kind in _AGENT_FAULTS:
            self._mark_disturbed("agent", names[0])
            self._mark_disturbed("agent again", names[0])
        elif kind in _UPLINK_FAULTS:
            for name in names:
                self._mark_disturbed("broker", name)
        elif kind in _BROKER_FAULTS:
            self._mark_disturbed("broker")
        elif kind in _ETCD_FAULTS:
            self._mark_disturbed("etcd", names[0])
        elif kind in _CONTROLLER_FAULTS:
            self._mark_disturbed("controller", names[0])
        elif kind == "rest":
            for part in list(self._disturbed):
                self._mark_disturbed(*part)

    def incidents_restored(self, controller: SimController, incidents: Sequence[int]) -> None:
        """Record the incidents that a controller found on its disk at startup, which may be an old backup."""
        self._known.update((controller.name, controller.disk_generation, number) for number in incidents)

    def incident(self, controller: SimController, view: IncidentView) -> None:
        key = (controller.name, controller.disk_generation, view.id)
        problems = controller.engine.assessment.problems if controller.engine is not None else {}
        ongoing = (
            problems.get(parse_key(trouble.kind, trouble.subject)) for trouble in view.troubles if not trouble.over
        )
        critical = {problem.key for problem in ongoing if problem and problem.severity is Severity.CRITICAL}
        self._unnotified[key] += bool(critical - self._critical.get(key, critical))
        self._critical[key] = critical
        if view.state == "open" and self._notified.get(key, (None, False))[1]:
            self._reopened.add(key)
        if view.id and key not in self._known:
            self._known.add(key)
            if not self._has_recent_cause(controller, view.cause):
                self._fail(
                    "alarm-with-cause", f"{controller.name} opens incident {view.id} without a fault: {view.title}"
                )

    def notification(self, controller: SimController, notification: Notification) -> None:
        self._inbox.read(notification)
        if notification.what == "summary":
            return
        key = (controller.name, controller.disk_generation, notification.incident)
        last, self._last[key] = self._last.get(key, notification), notification
        before = self._notified.get(key)
        over = notification.what == "over"
        if key not in self._known:
            self._fail("alarm-with-cause", f"{controller.name} notifies without an incident: {notification.title}")
        if before is not None:
            worst, was_over = before
            worse = notification.quorum_lost or SEVERITY_ORDER.index(notification.severity) > SEVERITY_ORDER.index(
                worst
            )
            if notification.what == "worse" and self._unnotified[key]:
                worse = True
                self._unnotified[key] -= 1
            duplicate = {
                "began": True,
                "worse": was_over or not worse,
                "update": was_over
                or (
                    not notification.recovered
                    and set(last.advice).issuperset(notification.advice)
                    and (last.faults, last.severity) == (notification.faults, notification.severity)
                ),
                "lasts": was_over,
                "back": not was_over,
                "over": was_over and key not in self._reopened,
            }[notification.what]
            self._reopened.discard(key)
            if duplicate:
                self._fail("notified-once", f"{controller.name} repeats {notification.what!r}: {notification.title}")
            if notification.what in ("back", "update"):
                worst = notification.severity
            elif not over:
                worst = max(worst, notification.severity, key=SEVERITY_ORDER.index)
            self._notified[key] = (worst, over)
        else:
            self._notified[key] = (notification.severity, over)

    # --- periodic checks ---------------------------------------------------------------------------------------------

    def check(self, controller: SimController) -> None:
        """Check that each cause has one open incident and each problem is in one incident. Runs twice a second."""
        if controller.engine is None:
            return
        incident_by_trouble: dict[Key, Incident] = {}
        causes: dict[IncidentCause, Incident] = {}
        for incident in controller.engine.incidents.tracker._correlation.live.values():
            for trouble in incident.active_troubles():
                other = incident_by_trouble.setdefault(trouble.key, incident)
                if other is not incident:
                    both = f"{other.cause} and {incident.cause}"
                    self._fail("one-incident", f"{controller.name} has {key_name(trouble.key)} in {both}")
            if incident.is_open and causes.setdefault(incident.cause, incident) is not incident:
                self._fail("one-incident", f"{controller.name} has two open incidents for {incident.cause}")

    def lingering(self) -> str:
        """Describe a repaired fault that a controller still reports, or a dead link that it has missed; "" if none."""
        return self._stale() or self._inbox.undetected()

    def _stale(self) -> str:
        """Describe a problem that a controller still reports although its fault has ended, or return ""."""
        for controller in self._world.controllers.values():
            if controller.engine is None or not controller.is_synced:
                continue
            for incident in controller.engine.incidents.tracker._correlation.live.values():
                for trouble in incident.active_troubles():
                    if not self._is_real_fault(controller, trouble.key, trouble.state):
                        return f"{controller.name} still reports {key_name(trouble.key)} as {trouble.state}"
        return ""

    def check_final(self) -> None:
        lingering = self._stale()
        if lingering:
            self._fail("incident-ends", lingering)
        controllers = self._world.controllers.values()
        running = [
            (controller, controller.engine) for controller in controllers if controller.engine and controller.is_synced
        ]
        for later in _DRAIN_TIMES_S:
            for controller, _ in running:
                controller.advance_incidents(later)
        for controller, engine in running:
            for incident in engine.incidents.tracker._correlation.live.values():
                if not incident.active_troubles():
                    self._fail(
                        "incident-ends",
                        f"{controller.name} has not closed incident {incident.record.id} ({incident.cause})",
                    )
            self.check(controller)
        for violation in self._inbox.violations():
            self._fail("last-notification-true", violation)
        for controller, engine in running:
            for incident in engine.incidents.tracker._correlation.live.values():
                states = {trouble.state for trouble in incident.active_troubles() if incident.is_cause(trouble)}
                if incident.is_open and incident.record.called not in states:
                    self._fail(
                        "incident-ends",
                        f"{controller.name} still names a cause that has ended: {incident.record.title}",
                    )

    # --- ground truth ------------------------------------------------------------------------------------------------

    def _pairs(self) -> list[Pair]:
        nodes = self._world.schedule.nodes
        return [(a, b) for a in nodes for b in nodes if a < b]

    def _impaired(self, pair: Pair, path: str = "") -> bool:
        network = self._world.network
        return any(network.impaired(*pair, candidate) for candidate in network.paths if path in ("", candidate))

    def _is_real_fault(self, controller: SimController, key: Key, state: str) -> bool:
        """Return whether the reported problem `key` in `state` corresponds to a real fault right now."""
        kind, subject = key
        world = self._world
        if state == "unfit":
            # "unfit" means that the pair failed its last drill. It lasts until a drill passes, so any earlier drill
            # justifies this state.
            return ("drill",) in self._disturbed
        if kind in ("link", "stuck"):
            pair, path = as_link(subject)
            minute = self._disturbed.get(("wire", *pair, path), -_MINUTE_S) > world.scheduler.now - _MINUTE_S
            return self._impaired(pair, path) or (state in ("degraded", "reordering", "one-way-loss") and minute)
        if kind == "quorum":
            # With only two members, etcd cannot lose one, so a quorum warning is always justified.
            doubtful = len(world.etcd.members) < 3 or world.etcd.churned or not world.etcd.has_quorum
            return doubtful or any(map(self._impaired, self._pairs()))
        if state == "duplicate":
            return world.clone is not None and world.clone.name == subject and world.clone.process.running
        if kind == "liveness":
            return not (world.agents[subject].able and world.agents[subject].connected)
        return kind == "controller" and not controller.is_synced

    def _has_recent_cause(self, controller: SimController, cause: CauseView) -> bool:
        """Return whether a recent fault justifies an incident with this cause."""
        since = self._world.scheduler.now - _RECENT_S
        recent = {part for part, at in self._disturbed.items() if at >= since}
        if (clone := self._world.clone) is not None:
            # A clone keeps taking the original's MQTT session.
            recent.add(("broker", clone.name))
        pairs = self._pairs()
        if cause.scope == "pair":
            pairs = [tuple(cause.target.split("--"))]
        elif cause.scope == "node":
            pairs = [pair for pair in pairs if cause.target in pair]
        nodes = {node for pair in pairs for node in pair}
        agents = any(("agent", node) in recent for node in nodes)
        wires = any(
            ("wire", *pair, path) in recent or self._impaired(pair, path)
            for pair in pairs
            for path in self._world.network.paths
            if cause.path in ("", path)
        )
        if cause.kind == "stuck" and ("drill",) in recent:
            return True
        if cause.kind == "link":
            return wires or any(("agent again", node) in recent for node in nodes)
        if cause.kind == "stuck":
            return wires or agents
        if cause.kind == "liveness":
            away = not self._world.agents[cause.target].process.awake or cause.target in self._world.broker.cut
            return away or ("agent", cause.target) in recent or ("broker", cause.target) in recent
        if cause.kind == "quorum":
            stopped = bool(self._world.etcd.stopped)
            etcd = any(("etcd", node) in recent for node in nodes)
            unheard = any(("broker", node) in recent for node in nodes) or bool(self._world.broker.cut)
            return wires or agents or etcd or stopped or unheard or ("broker",) in recent
        if cause.kind == "controller":
            cut = controller.name in self._world.broker.cut or not self._world.broker.up
            own = (("broker",), ("broker", controller.name), ("controller", controller.name))
            return cut or not recent.isdisjoint(own)
        return False
