"""Checks the controller's incidents and notifications against the faults that the simulation injected."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from sim.inbox import Inbox
from vagus_controller.core.detect.verdict import RANK
from vagus_controller.core.incidents.incident import Incident
from vagus_controller.core.incidents.lifecycle import HOLD_MOST_S, SETTLE_MOST_S
from vagus_controller.core.incidents.scopes import Cause, Key, link_of
from vagus_controller.models.records import CauseView, IncidentView, Severity

if TYPE_CHECKING:
    from sim.chief import Chief
    from sim.world import World
    from vagus_controller.core.incidents.notifications import Notice

Pair = tuple[str, str]

# Maximum seconds between the end of a fault and the opening of its incident. An incident may wait to settle, and a
# detector may use past data.
_LATELY_S: Final = SETTLE_MOST_S + 15.0
# Seconds for which lost probes keep a link "degraded" and late probes keep it "reordering": a minute, plus slack.
_MINUTE_S: Final = 65.0
# Times at which incidents and notifications are still advanced, in seconds after the simulated fleet has stopped.
_CALM: Final = (*range(5, 50, 5), *range(50, round(HOLD_MOST_S) + 200, 25))
_OF_AGENTS: Final = ("agent_freezes", "agent_thaws")
_OF_ETCD: Final = ("etcd_stops", "etcd_starts")
_OF_NODES_BROKER: Final = ("cut_broker", "mend_broker", "slow_broker", "isolate", "rejoin")
_OF_BROKER: Final = ("broker_stops", "broker_starts")
_OF_CONTROLLERS: Final = ("controller_freezes", "controller_thaws")


class Cases:
    """Checks the invariants about incidents and notifications. It calls `fail(invariant, text)` on a violation."""

    def __init__(self, world: World, fail: Callable[[str, str], None]) -> None:
        self._world, self._fail = world, fail
        # Maps each part of the simulation to the time when it last broke or was repaired.
        self._disturbed: dict[tuple[str, ...], float] = {}
        # The agents that have started at least once.
        self._agents: set[str] = set()
        # Maps (controller, disk generation, incident) to the notified severity and whether the resolution was notified.
        self._told: dict[tuple[str, int, int], tuple[Severity, bool]] = {}
        self._known: set[tuple[str, int, int]] = set()
        # For the same keys: the incident's critical troubles, and the number of additions to them not yet notified.
        self._critical: dict[tuple[str, int, int], set[tuple[str, str]]] = {}
        self._untold: Counter[tuple[str, int, int]] = Counter()
        self._inbox = Inbox(world, self._wrong)
        self._last: dict[tuple[str, int, int], Notice] = {}
        world.network.watchers.append(lambda a, b, path: self._note("wire", *sorted((a, b)), path))

    # --- events ------------------------------------------------------------------------------------------------------

    def _note(self, *what: str) -> None:
        self._disturbed[what] = self._world.engine.now

    def agent(self, node: str) -> None:
        """Record that an agent started or stopped. Its first start does not justify an alert about its links."""
        self._note("agent", node)
        if node in self._agents:
            self._note("agent again", node)
        self._agents.add(node)

    def drill(self) -> None:
        """Record that a drill was requested."""
        self._note("drill")

    def fault(self, kind: str, args: tuple[object, ...]) -> None:
        names = [str(each) for each in args]
        if kind in _OF_AGENTS:
            self._note("agent", names[0])
            self._note("agent again", names[0])
        elif kind in _OF_NODES_BROKER:
            for name in names:
                self._note("broker", name)
        elif kind in _OF_BROKER:
            self._note("broker")
        elif kind in _OF_ETCD:
            self._note("etcd", names[0])
        elif kind in _OF_CONTROLLERS:
            self._note("controller", names[0])
        elif kind == "rest":
            for what in list(self._disturbed):
                self._note(*what)

    def remembers(self, chief: Chief, incidents: Sequence[int]) -> None:
        """Record the incidents that a controller found on its disk at startup, which may be an old backup."""
        self._known.update((chief.name, chief.disks, number) for number in incidents)

    def incident(self, chief: Chief, view: IncidentView) -> None:
        key = (chief.name, chief.disks, view.id)
        critical = {
            (one.kind, one.subject) for one in view.troubles if one.severity is Severity.CRITICAL and not one.over
        }
        self._untold[key] += any(kind != "link" for kind, _ in critical - self._critical.get(key, critical))
        self._critical[key] = critical
        if view.id and key not in self._known:
            self._known.add(key)
            if not self._lately(chief, view.cause):
                self._fail("alarm-with-cause", f"{chief.name} opens incident {view.id}: {view.title}")

    def notice(self, chief: Chief, notice: Notice) -> None:
        self._inbox.read(notice)
        if notice.what == "summary":
            return
        key = (chief.name, chief.disks, notice.incident)
        last, self._last[key] = self._last.get(key, notice), notice
        before = self._told.get(key)
        over = notice.what == "over"
        if key not in self._known:
            self._fail("alarm-with-cause", f"{chief.name} tells of what is no incident: {notice.title}")
        if before is not None:
            worst, was_over = before
            worse = notice.quorum_lost or RANK.index(notice.severity) > RANK.index(worst)
            if notice.what == "worse" and self._untold[key]:
                worse = True
                self._untold[key] -= 1
            again = {
                "began": True,
                "worse": was_over or not worse,
                "update": was_over
                or (not notice.recovered and (last.faults, last.severity) == (notice.faults, notice.severity)),
                "lasts": was_over,
                "back": not was_over,
                "over": was_over,
            }[notice.what]
            if again:
                self._fail("told-once", f"{chief.name}: {notice.what}: {notice.title}")
            if notice.what in ("back", "update"):
                worst = notice.severity
            elif not over:
                worst = max(worst, notice.severity, key=RANK.index)
            self._told[key] = (worst, over)
        else:
            self._told[key] = (notice.severity, over)

    # --- periodic checks ---------------------------------------------------------------------------------------------

    def look(self, chief: Chief) -> None:
        """Check that each cause has one open incident and each trouble is in one incident. Runs twice a second."""
        if chief.incident_service is None:
            return
        homes: dict[Key, Incident] = {}
        causes: dict[Cause, Incident] = {}
        for incident in chief.incident_service.incidents._correlation.live.values():
            for trouble in incident.bad():
                other = homes.setdefault(trouble.key, incident)
                if other is not incident:
                    both = f"{other.cause} and {incident.cause}"
                    self._fail("one-incident", f"{chief.name} has {' '.join(trouble.key)} in {both}")
            if incident.is_open and causes.setdefault(incident.cause, incident) is not incident:
                self._fail("one-incident", f"{chief.name} has two open for {incident.cause}")

    def lingering(self) -> str:
        """Describe a stale trouble or an undetected dead link in a controller, or return "" if there is none."""
        return self._stale() or self._inbox.undetected()

    def _stale(self) -> str:
        """Describe a trouble that a controller still reports although its fault has ended, or return ""."""
        for chief in self._world.chiefs.values():
            if chief.incident_service is None or not chief.hears:
                continue
            for incident in chief.incident_service.incidents._correlation.live.values():
                for trouble in incident.bad():
                    if not self._wrong(chief, trouble.key, trouble.state):
                        return f"{chief.name} holds {' '.join(trouble.key)} for {trouble.state}"
        return ""

    def at_the_end(self) -> None:
        lingering = self._stale()
        if lingering:
            self._fail("incident-ends", lingering)
        chiefs = self._world.chiefs.values()
        running = [(chief, chief.incident_service) for chief in chiefs if chief.incident_service and chief.hears]
        for later in _CALM:
            for chief, service in running:
                service.tick(*(clock + later for clock in chief.clocks))
                service.flush()
        for chief, service in running:
            for incident in service.incidents._correlation.live.values():
                if not incident.bad():
                    self._fail("incident-ends", f"{chief.name} keeps incident {incident.kept.id} ({incident.cause})")
            self.look(chief)
        for untruth in self._inbox.untruths():
            self._fail("last-notice-true", untruth)
        for chief, service in running:
            for incident in service.incidents._correlation.live.values():
                states = {each.state for each in incident.bad() if incident.is_cause(each)}
                if incident.is_open and incident.kept.called not in states:
                    self._fail("incident-ends", f"{chief.name} keeps a cause that is over: {incident.kept.title}")

    # --- ground truth ------------------------------------------------------------------------------------------------

    def _pairs(self) -> list[Pair]:
        nodes = self._world.schedule.nodes
        return [(a, b) for a in nodes for b in nodes if a < b]

    def _impaired(self, pair: Pair, path: str = "") -> bool:
        network = self._world.network
        return any(network.impaired(*pair, each) for each in network.paths if path in ("", each))

    def _wrong(self, chief: Chief, key: Key, state: str) -> bool:
        """Return whether the trouble `key` in `state` corresponds to a real fault right now."""
        kind, subject = key
        world = self._world
        if state == "unfit":
            # A pair stays "unfit" until it passes a drill, so any earlier drill justifies this state.
            return ("drill",) in self._disturbed
        if kind in ("link", "stuck"):
            pair, path = link_of(subject)
            minute = self._disturbed.get(("wire", *pair, path), -_MINUTE_S) > world.engine.now - _MINUTE_S
            return self._impaired(pair, path) or (state in ("degraded", "reordering", "one-way-loss") and minute)
        if kind == "quorum":
            # With only two members, etcd cannot lose one, so a quorum warning is always justified.
            doubtful = len(world.etcd.members) < 3 or world.etcd.churned or not world.etcd.has_quorum
            return doubtful or any(map(self._impaired, self._pairs()))
        if kind == "liveness":
            return not (world.members[subject].able and world.members[subject].connected)
        return kind == "controller" and not chief.hears

    def _lately(self, chief: Chief, cause: CauseView) -> bool:
        """Return whether a recent fault justifies an incident with this cause."""
        since = self._world.engine.now - _LATELY_S
        recent = {what for what, at in self._disturbed.items() if at >= since}
        pairs = self._pairs()
        if cause.scope == "pair":
            pairs = [link_of(cause.target)[0]]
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
            away = not self._world.members[cause.target].process.awake or cause.target in self._world.broker.cut
            return away or ("agent", cause.target) in recent or ("broker", cause.target) in recent
        if cause.kind == "quorum":
            stopped = bool(self._world.etcd.stopped)
            etcd = any(("etcd", node) in recent for node in nodes)
            unheard = any(("broker", node) in recent for node in nodes) or bool(self._world.broker.cut)
            return wires or agents or etcd or stopped or unheard or ("broker",) in recent
        if cause.kind == "controller":
            cut = chief.name in self._world.broker.cut or not self._world.broker.up
            own = (("broker",), ("broker", chief.name), ("controller", chief.name))
            return cut or not recent.isdisjoint(own)
        return False
