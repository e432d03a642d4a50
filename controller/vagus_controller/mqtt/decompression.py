"""Decompresses node reports for the controller's core, and republishes them for other MQTT subscribers."""

from __future__ import annotations

from collections.abc import Callable

from vagus_controller.core import engine_text
from vagus_controller.core.engine import Engine
from vagus_protocol import compression, topics
from vagus_protocol.codec import Rejected


class ReportExpander:
    """Handles compressed reports. `publish(topic, payload)` must publish at QoS 0, without the retain flag."""

    def __init__(self, engine: Engine, publish: Callable[[str, bytes], object]) -> None:
        self._engine = engine
        self._publish = publish
        self.subscriptions = ((topics.compressed(engine.config.fleet, "+"), 0),)
        # The last decompressed report for each topic. The leading controller publishes each decompressed report for
        # other subscribers, and so also receives the report back from the broker. A message that equals the stored
        # report is ignored, so that no report is processed twice.
        self._expanded: dict[str, bytes] = {}

    def receive(self, topic: str, payload: bytes, now: float) -> bool:
        """Handle a compressed report, or a decompressed report that the broker sent back.

        Return False for any other message.
        """
        if self._expanded.get(topic) == payload:
            del self._expanded[topic]
            return True
        source = topics.parse_compressed(topic)
        if source is None:
            return False
        # An empty message is not a report. A sender uses it to test whether the broker allows publishing to this topic.
        if not payload:
            return True
        engine, report = self._engine, compression.expand(payload)
        if isinstance(report, Rejected):
            engine.outbox.warn(source.node, engine_text.rejected(source.node, "report", report))
            return True
        plain_topic = topics.node(*source)
        engine.on_message(plain_topic, report, now)
        if source.node in engine.fleet.nodes:
            self._expanded[plain_topic] = report
            if engine.leadership.leads:
                self._publish(plain_topic, report)
        return True
