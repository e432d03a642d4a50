"""The controller's real core with modelled agents and a modelled broker, in virtual time.

The controller and the nodes have the settings that `vagus-controller setup` and the join lines write.
"""

from __future__ import annotations

import heapq
import itertools
import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from cProfile import Profile
from pathlib import Path
from typing import Any, Final

from msgspec.structs import replace

from vagus_agent.base.settings.loader import load as load_agent
from vagus_agent.config import Config
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.engine import TICK_S, Engine
from vagus_controller.core.fleet.facts import JoinRecord
from vagus_controller.core.fleet.fleet import Notice
from vagus_controller.core.notifications.notification import Notification
from vagus_controller.joining.registry import RegistryEntry
from vagus_controller.joining.settings import agent_toml
from vagus_controller.maintenance.fleet_settings import FleetOptions, new_settings
from vagus_controller.models.records import LedgerEntry
from vagus_controller.models.views import FleetView
from vagus_controller.mqtt.decompression import deliver
from vagus_controller.settings.loader import load
from vagus_controller.views.snapshot import EngineSnapshot
from vagus_lab.offline.modelled_agent import ModelledAgent
from vagus_protocol import topics
from vagus_protocol.signing import node_key

HUB: Final = "hub"
_FLEET: Final = "home"
_KEY: Final = b"k" * 32
_START: Final = 1_900_000_800.0
_LATENCY_S: Final = 0.02
_CHANNEL: Final = '\n[[notify.channel]]\nname = "owner"\nurl = "json://127.0.0.1/unused"\n'


class ModelledFleet:
    """A fleet whose first node, `HUB`, hosts the controller. The fleet also serves as the engine's outbox.

    `hides(a, b)` stands for the tailnet's access rules. `on_tick` runs after each of the engine's ticks. `cpu_s` and
    `profile` count only the controller's work. `traffic` counts the bytes of MQTT messages by direction.
    """

    def __init__(self, folder: Path, *, monitor_only: bool = True) -> None:
        address = _tailscale_addresses(0)[0] if monitor_only else "203.0.113.7"
        options = FleetOptions(_FLEET, address, keep_addresses=True, monitor_only=monitor_only)
        (folder / "controller.toml").write_text(new_settings(options, [], set(), HUB) + _CHANNEL)
        self.config = load(folder / "controller.toml")
        self.now = self.cpu_s = 0.0
        self.profile: Profile | None = None
        # Set this before nodes join if pairs must be able to move. Answering each assignment takes time.
        self.delivers_assignments = False
        self.agents: dict[str, ModelledAgent] = {}
        self.hides: Callable[[str, str], bool] = lambda _a, _b: False
        self.on_tick: Callable[[], object] = lambda: None
        self.retained: dict[str, bytes] = {}
        self.traffic: Counter[str] = Counter()
        self.rosters_sent: list[str] = []
        self.delivered: list[tuple[float, Notification]] = []
        self.saved = b""
        self._folder = folder
        self._entries: dict[str, RegistryEntry] = {}
        self._queue: list[tuple[float, int, Any, tuple[object, ...]]] = []
        self._numbers = itertools.count(1)
        self.start_controller()
        self.after(TICK_S, self._tick)
        self.join(HUB, "cloud", monitor_only=monitor_only)

    @property
    def wall(self) -> float:
        return _START + self.now

    def after(self, delay_s: float, call: object, *arguments: object) -> None:
        heapq.heappush(self._queue, (self.now + delay_s, next(self._numbers), call, arguments))

    def run(self, seconds: float) -> None:
        end = self.now + seconds
        while self._queue[0][0] <= end:
            self.now, _, call, arguments = heapq.heappop(self._queue)
            call(*arguments)
        self.now = end

    def start_controller(self, saved: bytes = b"", name: str = "") -> None:
        """Start a new controller from the state `saved` and the broker's retained messages."""
        config = replace(self.config, name=name or self.config.name)
        self.engine = Engine(config, _KEY, f"session-{next(self._numbers)}", self, self.now)
        self._restore(saved)
        self._set_records()
        self.engine.on_session(True, "broker", self.now)
        for topic, payload in list(self.retained.items()):
            if not topic.endswith("/roster"):
                self._deliver(topic, payload)
        self.engine.on_settled(self.now)

    def restart_broker(self) -> None:
        """End the controller's session, and start a new one at once."""
        self.engine.on_session(False, "connection lost", self.now)
        self.engine.on_session(True, "broker", self.now)
        self.engine.on_settled(self.now)

    def join(self, name: str, site: str, *, monitor_only: bool = True) -> ModelledAgent:
        join, number = self.config.join, len(self._entries)
        assert join is not None
        self._entries[name] = entry = RegistryEntry(
            name=name,
            site=site,
            addresses=_tailscale_addresses(number),
            # Monitored nodes never use their address on the backup, so it may lie outside the backup's network.
            inner=tuple(str(network.network_address + number + 1) for network in join.backup_networks),
            endpoint="" if number else f"{join.address}:51820",
            here=not number,
        )
        text = agent_toml(_FLEET, replace(join, monitor_only=monitor_only), entry, self._entries[HUB], tailscale=True)
        (self._folder / "agent.toml").write_text(text)
        self.engine.add(name)
        self._set_records()
        agent = self.agents[name] = self._new_agent(load_agent(self._folder / "agent.toml"), node_key(_KEY, name))
        agent.start()
        return agent

    def grow(self, size: int, *, monitor_only: bool = True, site_size: int = 10) -> None:
        """Add nodes until the fleet has `size`."""
        for number in range(len(self.agents), size):
            self.join(f"pi-{number:03}", f"site-{number // site_size:02}", monitor_only=monitor_only)

    def resume(self, name: str) -> None:
        """Bring a node's machine and agent back."""
        self.agents[name].resume(self.retained[topics.roster(_FLEET, name)])

    def view(self) -> FleetView:
        return EngineSnapshot(self.engine, self.now).full_view()

    def _new_agent(self, config: Config, key: bytes) -> ModelledAgent:
        return ModelledAgent(self, config, key)

    def _restore(self, saved: bytes) -> None:
        if saved and (error := self.engine.restore(saved, self.now)):
            raise ValueError(error)

    def _set_records(self) -> None:
        records = {name: JoinRecord(entry.addresses, entry.inner) for name, entry in self._entries.items()}
        self.engine.rosters.set_records(records)

    def _tick(self) -> None:
        self.after(TICK_S, self._tick)
        self._measured(self.engine.tick, self.now, self.wall)
        self._measured(self.on_tick)

    def _measured(self, call: Callable[..., object], *arguments: object) -> None:
        began = time.thread_time()
        if self.profile is None:
            call(*arguments)
        else:
            self.profile.runcall(call, *arguments)
        self.cpu_s += time.thread_time() - began

    # --- the broker --------------------------------------------------------------------------------------------------

    def from_agent(self, topic: str, payload: bytes, *, retain: bool = False) -> None:
        self.traffic["from nodes"] += len(topic) + len(payload)
        if retain:
            self.retained[topic] = payload
        self._echo(topic, payload)

    def _echo(self, topic: str, payload: bytes) -> None:
        self.after(_LATENCY_S, self._measured, self._deliver, topic, payload)

    def _deliver(self, topic: str, payload: bytes) -> None:
        deliver(self.engine, topic, payload, self.now)

    # --- the engine's outbox -----------------------------------------------------------------------------------------

    def publish(self, topic: str, payload: bytes) -> None:
        self.retained[topic], size = payload, len(topic) + len(payload)
        if topic.endswith("/roster"):
            node = topic.split("/")[-2]
            self.rosters_sent.append(node)
            self.traffic["to nodes"] += size
            self.after(_LATENCY_S, self.agents[node].on_roster, payload)
            return
        self._echo(topic, payload)
        if isinstance(topics.parse(topic), topics.ControllerTopic):
            self.traffic["to nodes"] += size * len(self.agents)
            for agent in self.agents.values():
                self.after(_LATENCY_S, agent.on_controller, payload)
        elif topic.endswith("/desired"):
            self.traffic["to nodes"] += size
            if payload and self.delivers_assignments:
                self.after(_LATENCY_S, self.agents[topic.split("/")[-2]].on_desired, payload)

    def notify(self, notifications: Sequence[Notification]) -> list[Notification]:
        for each in notifications:
            self.delivered.append((self.now, each))
            self.after(_LATENCY_S, self.engine.incidents.on_delivered, each, self.wall)
        return []

    def decision(
        self, who: str, action: str, subject: str, reason: str, *, evidence: Sequence[str] = (), outcome: str = "done"
    ) -> LedgerEntry:
        return LedgerEntry(
            id=next(self._numbers), at=self.wall, who=who, action=action, subject=subject, reason=reason,
            evidence=tuple(evidence), outcome=outcome,
        )  # fmt: skip

    def save(self) -> None:
        self.saved = self.engine.dump_state(self.now)

    def new_incident_id(self, above: int) -> int:
        return above + next(self._numbers)

    def unsent(self) -> list[Notification]:
        return []

    def event(self, *_: object) -> None: ...
    def notices(self, notices: Iterable[Notice]) -> None: ...
    def warn(self, who: str, text: str) -> None: ...
    def outcome(self, entry: LedgerEntry, outcome: str) -> None: ...
    def verdicts(self, verdicts: Iterable[Verdict]) -> None: ...
    def changed(self) -> None: ...
    def incident(self, incident: object) -> None: ...
    def save_incidents(self, state: bytes) -> None: ...


def _tailscale_addresses(number: int) -> tuple[str, str]:
    return f"100.64.{1 + number // 200}.{1 + number % 200}", f"fd7a:115c:a1e0::{0x1A01 + number:x}:1"
