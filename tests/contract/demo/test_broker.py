"""Tests the demo's broker when the agents and the controller all start at once."""

from __future__ import annotations

import subprocess
import sys
from contextlib import ExitStack

from vagus_lab.mosquitto import MqttRecorder
from vagus_lab.polling import until
from vagus_lab.ports import free_port, is_listening


def test_demo_broker_delivers_messages_while_many_clients_subscribe() -> None:
    port = free_port()
    with ExitStack() as stack:
        broker = stack.enter_context(
            subprocess.Popen([sys.executable, "-m", "vagus_demo.broker", "127.0.0.1", str(port)])
        )
        stack.callback(broker.kill)
        until(lambda: is_listening(port), "the broker listens")
        controller = stack.enter_context(MqttRecorder(port))
        nodes = [f"nodes/{number}" for number in range(20)]
        for node in nodes:
            controller.publish(node, b"desired", retain=True)
        for node, agent in [(node, MqttRecorder(port, node)) for node in nodes]:
            stack.enter_context(agent).publish("reports", node.encode())
            controller.wait_for(lambda message, node=node: message.payload == node.encode(), f"report of {node}")
