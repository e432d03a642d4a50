"""Plays a scenario on the controller's real core, with the default settings.

The agents report and the controller ticks often after each event, and rarely in between. The benchmark also runs this
module with the packages of release 0.7.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final
from unittest.mock import patch

from msgspec.structs import replace

from vagus_agent.config import Config
from vagus_controller.config import HealthRule, Window
from vagus_controller.history.availability import Availability
from vagus_controller.history.saved_state import StatePersistence
from vagus_controller.models.records import IncidentView
from vagus_lab.offline.days import schedule
from vagus_lab.offline.days.etcd import ModelledEtcd
from vagus_lab.offline.days.inbox import Inbox, Message
from vagus_lab.offline.days.node import ScheduledNode
from vagus_lab.offline.days.pace import SlowingTimer
from vagus_lab.offline.days.schedule import CONTROLLER_DOWN, NO_ETCD, NO_LINE, NO_POWER, Scenario
from vagus_lab.offline.modelled_fleet import ModelledFleet
from vagus_lab.offline.store import SimStore
from vagus_lab.soak.schedule import TimedFault
from vagus_protocol import path_names

_MIDNIGHT: Final = 1_900_022_400.0
# The nodes join this many seconds before the first midnight.
_SETUP_S: Final = 600
# Seconds between the controller's ticks, by the seconds since the last event.
_PERIODS: Final = {0: 2, 24: 10, 120: 30, 600: 300}
_SEEN_BY_PEERS: Final = NO_POWER | NO_LINE | NO_ETCD | {"tailscale-down"}


def play(scenario: Scenario) -> list[Message]:
    """Return the messages that the owner receives."""
    with (
        TemporaryDirectory() as folder,
        patch.object(path_names, "_overlay_is_tailscale", new=True),
    ):
        fleet = _ScheduledFleet(Path(folder), scenario)
        fleet.run(_SETUP_S + scenario.seconds)
        return fleet.inbox.messages


class _ScheduledFleet(ModelledFleet):
    agents: dict[str, ScheduledNode]

    def __init__(self, folder: Path, scenario: Scenario) -> None:
        self.etcd = ModelledEtcd(scenario.etcd)
        self._scenario = scenario
        self._active: list[TimedFault] = []
        self._incidents: dict[int, IncidentView] = {}
        self.inbox = Inbox(self._incidents, scenario)
        self._store: Any = SimStore()
        self._timer = SlowingTimer(self, _PERIODS, self._run_controller, phase_s=0.5)
        self._is_running = True
        super().__init__(folder, monitor_only=not scenario.fails_over)
        self.delivers_assignments = True
        windows = tuple(
            Window(at=hours, reason="closed", scope="site", target=site) for site, hours in scenario.windows.items()
        )
        self._configure(failover=replace(self.config.failover, windows=windows))
        for site, nodes in scenario.sites.items():
            for node in nodes:
                self.join(node, site, monitor_only=not scenario.fails_over)
        for event in scenario.events:
            self.after(_SETUP_S + event.start, self._begin, event)

    @property
    def wall(self) -> float:
        return _MIDNIGHT - _SETUP_S + self.now

    def is_relayed(self, node: str, peer: str) -> bool:
        return any(each.kind == "relayed" and {node, peer} == set(each.nodes) for each in self._active)

    def _new_agent(self, config: Config, key: bytes) -> ScheduledNode:
        return ScheduledNode(self, config, key)

    def _configure(self, **changes: object) -> None:
        self.config = replace(self.config, **changes)
        self.engine.reconfigure(self.config)

    # --- events ------------------------------------------------------------------------------------------------------

    def _begin(self, event: TimedFault) -> None:
        self._wake(event)
        if event.kind == schedule.ACKNOWLEDGE:
            self._acknowledge()
        elif event.kind == schedule.IGNORE:
            self._ignore(event)
        elif event.kind == "election":
            self.etcd.elect()
        else:
            self._active.append(event)
            self._apply(event)
            self.after(event.seconds, self._end, event)

    def _end(self, event: TimedFault) -> None:
        self._wake(event)
        self._active.remove(event)
        self._apply(event)

    def _wake(self, event: TimedFault) -> None:
        """Let everybody who will notice the event report the state before it."""
        self._timer.wake()
        for name, agent in self.agents.items():
            is_witness = event.kind in _SEEN_BY_PEERS and not agent.peers.isdisjoint(event.nodes)
            votes = event.kind == "election" and name in self._scenario.etcd
            if name in event.nodes or is_witness or votes or event.kind in CONTROLLER_DOWN:
                agent.timer.wake()

    def _apply(self, event: TimedFault) -> None:
        for node in event.nodes:
            self.agents[node].apply({each.kind for each in self._active if node in each.nodes})
        stops_etcd = NO_POWER | NO_LINE | NO_ETCD
        working = [name for name, agent in self.agents.items() if agent.active.isdisjoint(stops_etcd)]
        self.etcd.set_working(working, self.now)
        should_run = not any(each.kind in CONTROLLER_DOWN for each in self._active)
        if self._is_running and not should_run:
            self._stop_controller(is_clean=event.kind == "controller-stop")
        elif should_run and not self._is_running:
            self._is_running = True
            self.start_controller()

    def _acknowledge(self) -> None:
        for incident in self.engine.incidents.tracker.briefs(self.now) if self._is_running else ():
            if not incident.acknowledged_by:
                self.engine.incidents.acknowledge(incident.id, self.now, self.wall, who="owner")

    def _ignore(self, event: TimedFault) -> None:
        rules = [
            HealthRule(scope="node", target=node.name, name=fault.rule)
            for node in self.view().nodes
            for fault in node.health
            if node.name in event.nodes and fault.code == "low-disk-space"
        ]
        self._configure(health=(*self.config.health, *rules))

    # --- the controller ----------------------------------------------------------------------------------------------

    def _restore(self, saved: bytes) -> None:
        self._state = StatePersistence(self._store, self.engine, Availability(), lambda: self.now)
        self._state.restore()
        for node in self.agents:
            self.engine.add(node)

    def _stop_controller(self, *, is_clean: bool) -> None:
        if is_clean:
            self.engine.shut_down(self.now)
            self._state.save_engine()
            self._state.save_baselines(self.now)
            self.engine.incidents.save(self.now, final=True)
        self._store.flush()
        self.publish(*self.engine.leader.presence(online=False))
        self._is_running = False

    def _tick(self) -> None:
        self._timer.wake()

    def _run_controller(self, _period_s: float) -> None:
        self._measured(self.engine.tick, self.now, self.wall)
        self._measured(self._state.tick, self.now)
        for at, notification in self.delivered[len(self.inbox.messages) :]:
            self.inbox.read(at - _SETUP_S, notification)

    def _measured(self, call: Callable[..., object], *arguments: object) -> None:
        if self._is_running:
            # The engine would take a long step for a suspension or an overload of its process.
            self.engine._last_call_at = self.engine._local_health._at = self.now
            call(*arguments)

    def save(self) -> None:
        self._state.save_engine()

    def save_incidents(self, state: bytes) -> None:
        self._state.save_incidents(state)

    def new_incident_id(self, above: int) -> int:
        return max(above, *self._incidents, 0) + 1

    def incident(self, incident: IncidentView) -> None:
        self._incidents[incident.id] = incident
