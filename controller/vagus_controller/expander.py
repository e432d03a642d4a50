"""Compressed reports become ordinary ones: for the brain at once, and on the broker for everybody else."""

from __future__ import annotations

from collections.abc import Callable

from vagus_controller.core.brain import Brain
from vagus_controller.text import events
from vagus_protocol import compression, topics
from vagus_protocol.codec import Rejected


class Expander:
    """`publish(topic, payload)`: at most once, and not retained."""

    def __init__(self, brain: Brain, publish: Callable[[str, bytes], object]) -> None:
        self._brain = brain
        self._publish = publish
        self.subscriptions = ((topics.compressed(brain.config.fleet, "+"), 0),)
        # A report's topic → what the brain has had already, and the leader publishes there.
        self._expanded: dict[str, bytes] = {}

    def take(self, topic: str, payload: bytes, now: float) -> bool:
        """Whether the message is dealt with."""
        if self._expanded.get(topic) == payload:
            del self._expanded[topic]
            return True
        where = topics.parse_compressed(topic)
        if where is None:
            return False
        # An empty one only tries the broker's permission.
        if not payload:
            return True
        brain, report = self._brain, compression.expand(payload)
        if isinstance(report, Rejected):
            brain.outbox.complain(where.node, events.rejected(where.node, "report", report))
            return True
        plain = topics.node(*where)
        brain.on_message(plain, report, now)
        if where.node in brain.fleet.nodes:
            self._expanded[plain] = report
            if brain.leadership.leads:
                self._publish(plain, report)
        return True
