"""Tests the join script's check of a new node's login against a real broker."""

from __future__ import annotations

from pathlib import Path

from vagus_install import shared_line
from vagus_install.machine import NodeSpec
from vagus_lab.mosquitto import Mosquitto, create_certificates


def test_login_is_refused_only_for_a_user_that_the_broker_lacks(tmp_path: Path) -> None:
    tls, password, names = create_certificates(tmp_path), "p" * 64, ("pi", "k" * 55, "unknown")
    with Mosquitto(users=dict.fromkeys(names[:2], password), tls=tls) as broker:
        brokers = f'[[mqtt.brokers]]\nhost = "127.0.0.1"\nport = {broker.port}\n'
        nodes = [NodeSpec(f'node = "{name}"\n{brokers}', tls.ca.read_text(), "", password + "\n") for name in names]
        assert [shared_line.is_login_refused(node) for node in nodes] == [False, False, True]
