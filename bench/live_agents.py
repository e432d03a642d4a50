"""Runs the modelled agents of `vagus_lab.offline` in real time, against a real broker and controller."""

from __future__ import annotations

import heapq
import itertools
import queue
import tempfile
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

import paho.mqtt.client as mqtt
from msgspec.structs import replace
from paho.mqtt.enums import CallbackAPIVersion

from vagus_lab.offline.modelled_agent import ModelledAgent
from vagus_lab.offline.modelled_fleet import ModelledFleet
from vagus_protocol import topics
from vagus_protocol.signing import node_key


class LiveAgents:
    """`cluster` nodes that fail over and `monitored` ones, with the settings that their join lines write.

    All agents run in one thread, and share one MQTT connection. Their peers come from the controller's rosters.
    """

    def __init__(self, port: int, fleet: str, fleet_key: bytes, cluster: int, monitored: int) -> None:
        with tempfile.TemporaryDirectory() as folder:
            model = ModelledFleet(Path(folder), monitor_only=False)
            model.grow(cluster, monitor_only=False)
            model.grow(cluster + monitored, site_size=20)
        self.agents = {
            name: ModelledAgent(self, replace(agent.config, fleet=fleet), node_key(fleet_key, name))
            for name, agent in model.agents.items()
        }
        self.now = 0.0
        self._timers: list[tuple[float, int, Any, tuple[object, ...]]] = []
        self._numbers = itertools.count()
        self._received: queue.SimpleQueue[mqtt.MQTTMessage] = queue.SimpleQueue()
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._client = mqtt.Client(CallbackAPIVersion.VERSION2, protocol=mqtt.MQTTv5)
        self._client.on_message = lambda _client, _data, message: self._received.put(message)
        self._client.connect("127.0.0.1", port)
        wanted = (topics.roster(fleet, "+"), topics.controller(fleet, "+"), topics.node(fleet, "+", "desired"))
        self._client.subscribe([(topic, 1) for topic in wanted])

    def __enter__(self) -> LiveAgents:
        self._client.loop_start()
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        self._thread.join()
        self._client.disconnect()
        self._client.loop_stop()

    @property
    def wall(self) -> float:
        return time.time()

    def after(self, delay_s: float, call: object, *arguments: object) -> None:
        heapq.heappush(self._timers, (self.now + delay_s, next(self._numbers), call, arguments))

    def from_agent(self, topic: str, payload: bytes, *, retain: bool = False) -> None:
        self._client.publish(topic, payload, retain=retain)

    def hides(self, a: str, b: str) -> bool:
        return False

    def _run(self) -> None:
        started_at = time.monotonic()
        for agent in self.agents.values():
            agent.start()
        while not self._stopped.is_set():
            with suppress(queue.Empty):
                self._deliver(self._received.get(timeout=max(self._timers[0][0] - self.now, 0.01)))
            self.now = time.monotonic() - started_at
            while self._timers[0][0] <= self.now:
                _, _, call, arguments = heapq.heappop(self._timers)
                call(*arguments)

    def _deliver(self, message: mqtt.MQTTMessage) -> None:
        if message.topic.endswith("/roster"):
            self.agents[message.topic.split("/")[-2]].on_roster(message.payload)
        elif message.topic.endswith("/desired"):
            if message.payload:
                self.agents[message.topic.split("/")[-2]].on_desired(message.payload)
        else:
            for agent in self.agents.values():
                agent.on_controller(message.payload)
