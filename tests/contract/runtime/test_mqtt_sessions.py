"""Tests against a real Mosquitto that only the holder of a login can end that login's session."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from vagus_lab.mosquitto import Mosquitto
from vagus_lab.polling import DEFAULT_TIMEOUT_S, until
from vagus_runtime.config import BrokerSettings, MqttSettings
from vagus_runtime.mqtt import MqttConnection

USERS = {"pi": "password of pi", "kiosk": "password of the kiosk"}
CLIENT_ID = "vagus-home-pi"


class PolledClient(MqttConnection):
    def poll(self, timeout_s: float) -> None:
        self._loop(timeout_s)

    def has_session(self) -> bool:
        """Return whether the broker still acknowledges a message."""
        message = self.publish("check", qos=1)

        def is_decided() -> bool:
            self.poll(0.05)
            return self.socket() is None or message.is_published()

        until(is_decided, "an answer from the broker")
        return self.socket() is not None


Connect = Callable[..., PolledClient]


@pytest.fixture(params=["5", "3.1.1"])
def connect(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Connect]:
    with Mosquitto(users=USERS) as server, ExitStack() as clients:

        def connect(user: str, client_id: str = CLIENT_ID, *, is_old: bool = False) -> PolledClient:
            client = PolledClient(request.param, client_id)
            client.connect_timeout = DEFAULT_TIMEOUT_S
            clients.callback(client.close)
            broker = BrokerSettings(host="127.0.0.1", port=server.port, tls=False)
            (tmp_path / user).write_text(USERS[user])
            settings = MqttSettings(brokers=(broker,), username=user, password_file=str(tmp_path / user))
            if is_old:
                # Releases before 0.8 log in with the plain client ID.
                client.username_pw_set(user, USERS[user])
                settings = MqttSettings(brokers=(broker,))
            client.log_in(settings, broker)
            return client

        yield connect


@pytest.mark.parametrize(("old_node", "old_kiosk"), [(False, False), (False, True), (True, False)])
def test_node_keeps_its_session_when_another_login_uses_its_name(
    connect: Connect, old_node: bool, old_kiosk: bool
) -> None:
    node = connect("pi", is_old=old_node)
    connect("kiosk", is_old=old_kiosk)
    assert node.has_session()


def test_programs_share_a_login_but_a_reconnect_or_a_clone_replaces_the_session(connect: Connect) -> None:
    node, doctor = connect("pi"), connect("pi", "vagus-doctor-1")
    assert (node.has_session(), doctor.has_session()) == (True, True)
    again = connect("pi")
    assert (node.has_session(), again.has_session()) == (False, True)
