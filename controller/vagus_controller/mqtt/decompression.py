"""Decompresses node reports for the controller's core, and republishes them for other MQTT subscribers."""

from __future__ import annotations

from collections.abc import Callable

from vagus_controller.core import engine_text
from vagus_controller.core.engine import Brain
from vagus_protocol import compression, topics
from vagus_protocol.codec import Rejected


class Expander:
    """Handles compressed reports. `publish(topic, payload)` must publish at QoS 0, without the retain flag."""

    def __init__(self, brain: Brain, publish: Callable[[str, bytes], object]) -> None:
        self._brain = brain
        self._publish = publish
        self.subscriptions = ((topics.compressed(brain.config.fleet, "+"), 0),)
        # The last decompressed report per topic. The core has already seen it, so the leader's republished copy is
        # skipped.
        self._expanded: dict[str, bytes] = {}

    def take(self, topic: str, payload: bytes, now: float) -> bool:
        """Handle a compressed report or the echo of a decompressed one. Return False for any other message."""
        if self._expanded.get(topic) == payload:
            del self._expanded[topic]
            return True
        where = topics.parse_compressed(topic)
        if where is None:
            return False
        # An empty payload only tests whether the broker allows publishing to the topic.
        if not payload:
            return True
        brain, report = self._brain, compression.expand(payload)
        if isinstance(report, Rejected):
            brain.outbox.complain(where.node, engine_text.rejected(where.node, "report", report))
            return True
        plain = topics.node(*where)
        brain.on_message(plain, report, now)
        if where.node in brain.fleet.nodes:
            self._expanded[plain] = report
            if brain.leadership.leads:
                self._publish(plain, report)
        return True
