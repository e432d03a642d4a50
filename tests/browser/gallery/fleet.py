"""A simulated fleet whose controller keeps its real history, and records its notifications."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Any

from msgspec.structs import replace

from browser.reference_fleet import MetricsController, SimulatedFleet, Sites
from sim.controller import SimOutbox
from vagus_controller.config import Channel, Config, NotifyConfig
from vagus_controller.core.notifications.notification import Notification
from vagus_controller.history.event_log import EventLog
from vagus_controller.history.store import HistoryStore
from vagus_protocol.messages import Copies, CopyState, LinkState, PeerCopies, Report

# The simulation takes the notifications before the dispatcher, so nothing is ever sent to this address.
# The situations last less than a minute, so the channel must not wait.
_CHANNEL = Channel(name="phone", url="json://127.0.0.1:9", wait_s=0.0)
# The wall clock starts this many seconds in the past, so that every situation ends before the current time.
_HISTORY_S = 600


class _HistoryOutbox(EventLog, SimOutbox):
    """Writes the history as the daemon does, and passes all other output to the simulation."""

    def __init__(self, controller: _RecordingController, store: HistoryStore) -> None:
        EventLog.__init__(self, store, lambda _update: None, lambda: controller.clocks[1])
        SimOutbox.__init__(self, controller)


class _RecordingController(MetricsController):
    def __init__(self, store: HistoryStore, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.event_log = _HistoryOutbox(self, store)
        self.notifications: list[Notification] = []
        self.may_copy: Callable[[str, str], bool] = lambda _node, _peer: False

    def _make_outbox(self) -> SimOutbox:
        return self.event_log

    def _complete(self, report: Report) -> Report:
        # A real agent checks for traffic that a move would cut, and normally finds none.
        return replace(super()._complete(report), unprotected=(), copies=self._copies(report))

    def _copies(self, report: Report) -> Copies:
        """Return the state of packet copies that a real agent would report. The simulation makes no copies."""
        working = Counter(link.peer for link in report.links if link.state in (LinkState.UP, LinkState.DEGRADED))
        peers = []
        for peer in dict.fromkeys(link.peer for link in report.links):
            state = CopyState.READY if working[peer] > 1 else CopyState.NO_STANDBY
            is_allowed = self.may_copy(report.node, peer)
            peers.append(PeerCopies(peer=peer, state=(state if is_allowed else CopyState.NOT_ALLOWED).value))
        return Copies(peers=tuple(peers))

    def notify(self, notifications: Sequence[Notification]) -> None:
        self.notifications += notifications
        super().notify(notifications)


class GalleryFleet(SimulatedFleet):
    """A fleet that writes its history to `store`. The agents of the nodes in `absent` are not started."""

    controller: _RecordingController

    def __init__(
        self, store: HistoryStore, sites: Sites, *, absent: Collection[str] = (), probed: bool = False, **failover: Any
    ) -> None:
        self.store = store
        self._absent = absent
        super().__init__(sites, history_s=_HISTORY_S, probed=probed, **failover)

    def _make_controller(self, config: Config, rng: random.Random, observer: Any) -> _RecordingController:
        self.config = replace(
            config,
            notify=NotifyConfig(channel=() if self._absent else (_CHANNEL,)),
            http=replace(config.http, url="http://vps:8118"),
        )
        make = partial(_RecordingController, self.store, "controller", self.scheduler, self.broker)
        return make(self.config, rng, observer, self.trace)

    def _start_agents(self) -> None:
        self.controller.may_copy = lambda node, peer: self.agents[node].may_copy(peer)
        # etcd ran before vagus was installed, so it already has a leader.
        self.etcd.leader = next(iter(self.etcd.members), self.etcd.leader)
        for node, agent in self.agents.items():
            if node not in self._absent:
                agent.start()

    def block_port(self, node: str, peer: str, path: str, port: int) -> None:
        """Let `node` find that a firewall blocks `port` of `peer` on `path`."""
        for link in self.agents[node]._links[peer]:
            if link.path == path:
                link.blocked_ports = (port,)
