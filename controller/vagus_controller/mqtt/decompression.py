"""Passes MQTT messages to the controller's core, and decompresses the nodes' reports on the way."""

from __future__ import annotations

from vagus_controller.core import engine_text
from vagus_controller.core.engine import Engine
from vagus_protocol import compression, topics
from vagus_protocol.codec import Rejected


def deliver(engine: Engine, topic: str, payload: bytes, now: float) -> None:
    if (source := topics.parse_compressed(topic)) is None:
        engine.on_message(topic, payload, now)
    # An empty message is not a report. A sender uses it to test whether the broker allows publishing to this topic.
    elif payload:
        report = compression.expand(payload)
        if isinstance(report, Rejected):
            engine.outbox.warn(source.node, engine_text.rejected(source.node, "report", report))
        else:
            engine.on_message(topics.node(*source), report, now)
