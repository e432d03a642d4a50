"""Tests the controller's broker session against a real Mosquitto."""

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Literal

import pytest
from paho.mqtt.client import Client, MQTTv5
from paho.mqtt.enums import CallbackAPIVersion
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

from vagus_controller import config
from vagus_controller.mqtt.client import BATCH_SIZE, BrokerSession
from vagus_lab.mosquitto import DEFAULT_TIMEOUT_S, Mosquitto, MqttRecorder, TcpRelay, create_certificates, stop_loop
from vagus_protocol import brokers, topics
from vagus_protocol.codec import MAX_ORDERS

PRESENCE = topics.controller("lab", "brain")
WILL = b'{"v":1,"controller":"brain","session":"s","online":false}'
REPORT = topics.node("lab", "pi", "report")
EVENT = topics.node("lab", "pi", "event")


class SessionRecorder:
    """Records the callbacks of a `BrokerSession` in order."""

    def __init__(self) -> None:
        self.messages: list[tuple[str, bytes, bool]] = []
        self.sessions: list[tuple[bool, str]] = []
        self.refusals: list[str] = []
        self.changed = asyncio.Event()

    def message(self, topic: str, payload: bytes, retained: bool) -> None:
        self.messages.append((topic, payload, retained))
        self.changed.set()

    def refused(self, text: str) -> None:
        self.refusals.append(text)

    def session(self, connected: bool, reason: str) -> None:
        self.sessions.append((connected, reason))
        self.changed.set()

    async def until(self, condition: Callable[[], bool], description: str) -> None:
        try:
            async with asyncio.timeout(DEFAULT_TIMEOUT_S):
                while not condition():
                    self.changed.clear()
                    await self.changed.wait()
        except TimeoutError:
            raise AssertionError(
                f"no {description} within {DEFAULT_TIMEOUT_S:g} s: {self.sessions}, {self.messages[-10:]}"
            ) from None

    def connect_count(self) -> int:
        return sum(connected for connected, _ in self.sessions)


def local_broker(port: int, tls: bool = False) -> config.BrokerConfig:
    return config.BrokerConfig(host="127.0.0.1", port=port, tls=tls)


@asynccontextmanager
async def broker_session(
    *endpoints: config.BrokerConfig,
    protocol: Literal["5", "3.1.1"] = "5",
    recorder: SessionRecorder | None = None,
    **settings: Any,
) -> AsyncIterator[tuple[BrokerSession, SessionRecorder]]:
    recorder = recorder or SessionRecorder()
    session = BrokerSession(
        config.MqttConfig(brokers=endpoints, protocol=protocol, **settings),
        client_id="vagus-controller-brain",
        subscriptions=topics.controller_subscriptions("lab"),
        will=(PRESENCE, WILL),
        on_message=recorder.message,
        on_session=recorder.session,
        on_refused=recorder.refused,
    )
    session.start()
    try:
        yield session, recorder
    finally:
        await session.stop()


@pytest.mark.parametrize("protocol", ["5", "3.1.1"])
def test_controller_can_wait_until_all_retained_messages_have_arrived(protocol: Literal["5", "3.1.1"]) -> None:
    async def run() -> None:
        async with broker_session(local_broker(broker.port), protocol=protocol) as (session, recorder):
            await asyncio.wait_for(session.barrier(), DEFAULT_TIMEOUT_S)
            retained = [topic for topic, _, was_retained in recorder.messages if was_retained]
            assert len(retained) == 300
            assert len(set(retained)) == 300
            assert recorder.sessions[0][0]
            assert session.broker == f"127.0.0.1:{broker.port}"

    with Mosquitto() as broker:
        with MqttRecorder(broker.port, "nothing") as publisher:
            for number in range(100):
                for leaf in ("presence", "desired", "observed"):
                    topic = f"vagus/1/lab/nodes/n{number}/{leaf}"
                    publisher.publish(topic, b"x" * 500, retain=True)
        asyncio.run(run())


@pytest.mark.parametrize("protocol", ["5", "3.1.1"])
def test_broker_retains_the_leaders_state_message_even_at_its_maximum_size(
    protocol: Literal["5", "3.1.1"],
) -> None:
    orders = b"x" * MAX_ORDERS
    topic = topics.orders("lab", "brain")

    async def run() -> None:
        async with broker_session(local_broker(broker.port), protocol=protocol) as (session, recorder):
            await asyncio.wait_for(session.barrier(), DEFAULT_TIMEOUT_S)
            assert session.publish(topic, orders, qos=1, retain=True)
            assert session.publish(EVENT, b"after it", qos=1)
            await recorder.until(lambda: (EVENT, b"after it", False) in recorder.messages, "message after the orders")
            assert (topic, orders, False) in recorder.messages, "the session must receive its own orders"
        async with broker_session(local_broker(broker.port), protocol=protocol) as (session, recorder):
            await asyncio.wait_for(session.barrier(), DEFAULT_TIMEOUT_S)
            assert (topic, orders, True) in recorder.messages

    with Mosquitto() as broker:
        asyncio.run(run())


@pytest.mark.parametrize("protocol", ["5", "3.1.1"])
def test_payloads_arrive_intact_with_any_qos_and_properties(
    protocol: Literal["5", "3.1.1"],
) -> None:
    with_properties = Properties(PacketTypes.PUBLISH)
    with_properties.MessageExpiryInterval = 3600
    with_properties.UserProperty = ("a", "b" * 200)
    nodes = ("pi", "π", "n" * 150)
    sent = [
        (topics.node("lab", "pi", "report").replace("/pi/", f"/{node}/"), payload, qos, properties)
        for node in nodes
        for payload in (b"", b"\0", b"\0" * 300, bytes(range(256)) * 20)
        for qos in (0, 1, 2)
        for properties in (None, with_properties)
    ]

    async def run() -> None:
        async with broker_session(local_broker(broker.port), protocol=protocol) as (session, recorder):
            await asyncio.wait_for(session.barrier(), DEFAULT_TIMEOUT_S)
            recorder.messages.clear()
            for topic, payload, qos, properties in sent:
                publisher.publish(topic, payload, qos=qos, properties=properties)
            await recorder.until(lambda: len(recorder.messages) >= len(sent), "complete set of messages")
            # The broker forwards a QoS 2 message only after its handshake, so later messages may overtake it.
            assert sorted(recorder.messages) == sorted((topic, payload, False) for topic, payload, _, _ in sent)
            assert recorder.connect_count() == 1

    with Mosquitto() as broker:
        publisher = Client(CallbackAPIVersion.VERSION2, protocol=MQTTv5)
        publisher.connect("127.0.0.1", broker.port)
        publisher.loop_start()
        try:
            asyncio.run(run())
        finally:
            publisher.disconnect()
            stop_loop(publisher)


def test_publish_writes_to_the_socket_before_returning() -> None:
    """The test blocks the event loop after publishing. The message can then arrive only if it was written at once."""

    async def run() -> None:
        async with broker_session(local_broker(broker.port)) as (session, _):
            await asyncio.wait_for(session.barrier(), DEFAULT_TIMEOUT_S)
            assert session.publish(topics.node("lab", "pi", "desired"), b"go", qos=1, retain=True)
            message = watcher.wait_for(lambda message: message.topic.endswith("/desired"), "desired")
            assert message.payload == b"go"

    with Mosquitto() as broker, MqttRecorder(broker.port) as watcher:
        asyncio.run(run())


def test_last_will_is_published_on_crash_but_not_clean_stop() -> None:
    async def run() -> None:
        with Mosquitto() as second:
            # Closing the connection without a DISCONNECT looks like a crash to the first broker.
            async with broker_session(local_broker(broker.port), local_broker(second.port)) as (session, recorder):
                await asyncio.wait_for(session.barrier(), DEFAULT_TIMEOUT_S)
                client = session._client
                assert client is not None
                client.close()
                await recorder.until(lambda: recorder.connect_count() == 2, "second session")
                await asyncio.to_thread(
                    watcher.wait_for, lambda message: message.payload == WILL and not message.retained, "will"
                )
        async with broker_session(local_broker(broker.port)) as (session, _):
            await asyncio.wait_for(session.barrier(), DEFAULT_TIMEOUT_S)
            session.publish(PRESENCE, b"goodbye", qos=1, retain=True)
        await asyncio.to_thread(watcher.wait_for, lambda message: message.payload == b"goodbye", "goodbye")
        assert not watcher.drain(0.5)

    with Mosquitto() as broker, MqttRecorder(broker.port, PRESENCE) as watcher:
        asyncio.run(run())


def test_controller_announces_itself_again_after_the_broker_restarts() -> None:
    async def run() -> None:
        async with broker_session(local_broker(broker.port)) as (session, recorder):
            await asyncio.wait_for(session.barrier(), DEFAULT_TIMEOUT_S)
            session.publish(PRESENCE, b"presence", qos=1, retain=True)
            broker.kill()
            await recorder.until(lambda: not recorder.sessions[-1][0], "loss")
            assert not session.connected
            assert not session.publish(PRESENCE, b"presence", qos=1, retain=True)
            broker.start()
            await asyncio.wait_for(session.barrier(), DEFAULT_TIMEOUT_S)
            assert recorder.connect_count() == 2
            # After reconnecting, the session repeated the message in which the controller announces that it is online.
            assert recorder.messages[-1] == (PRESENCE, b"presence", False)

    with Mosquitto() as broker:
        asyncio.run(run())


def test_session_switches_to_next_broker_when_first_freezes() -> None:
    async def run() -> None:
        async with broker_session(local_broker(first.port), local_broker(second.port)) as (session, recorder):
            await asyncio.wait_for(session.barrier(), DEFAULT_TIMEOUT_S)
            first.freeze()
            await recorder.until(lambda: recorder.connect_count() == 2, "second session")
            assert session.broker == f"127.0.0.1:{second.port}"
            await asyncio.wait_for(session.barrier(), DEFAULT_TIMEOUT_S)
            watcher.publish(REPORT, b"r")
            await recorder.until(lambda: (REPORT, b"r", False) in recorder.messages, "report")

    with Mosquitto() as first, Mosquitto() as second, MqttRecorder(second.port, "nothing") as watcher:
        asyncio.run(run())


def test_connecting_to_a_frozen_broker_never_blocks_the_loop() -> None:
    async def run() -> None:
        max_lag = 0.0
        async with broker_session(local_broker(broker.port, tls=True)):
            deadline = time.monotonic() + 2.0
            while time.monotonic() < deadline:
                before = time.monotonic()
                await asyncio.sleep(0.01)
                max_lag = max(max_lag, time.monotonic() - before - 0.01)
        assert max_lag < 0.5

    with Mosquitto() as broker:
        broker.freeze()
        asyncio.run(run())


def test_session_returns_to_preferred_address_of_the_same_broker(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(brokers, "RETURN_S", 1.0)

    async def run() -> None:
        with Mosquitto() as closed:
            first = closed.port
        async with broker_session(local_broker(first), local_broker(broker.ports[1])) as (session, recorder):
            await asyncio.wait_for(session.barrier(), DEFAULT_TIMEOUT_S)
            session.publish(PRESENCE, b"presence", qos=1, retain=True)
            with TcpRelay(first, broker.ports[0]):
                await recorder.until(lambda: session.broker == f"127.0.0.1:{first}", "return")
                await asyncio.wait_for(session.barrier(), DEFAULT_TIMEOUT_S)
                # The broker published the old session's last will, and the new session's "online" message then replaced
                # it.
                with MqttRecorder(broker.port, PRESENCE) as late:
                    assert late.wait_for(lambda message: True, "presence").payload == b"presence"
                assert all(connected for connected, _ in recorder.sessions)

    with Mosquitto(listeners=2) as broker:
        asyncio.run(run())


def test_session_continues_after_a_message_handler_raises_an_exception(caplog: pytest.LogCaptureFixture) -> None:
    class FailingRecorder(SessionRecorder):
        def message(self, topic: str, payload: bytes, retained: bool) -> None:
            super().message(topic, payload, retained)
            if payload == b"bad":
                raise KeyError("no such node")

    async def run() -> None:
        async with broker_session(local_broker(broker.port), recorder=FailingRecorder()) as (session, recorder):
            await asyncio.wait_for(session.barrier(), DEFAULT_TIMEOUT_S)
            for payload in (b"bad",) * 50 + (b"good",):
                watcher.publish(REPORT, payload)
            await recorder.until(lambda: (REPORT, b"good", False) in recorder.messages, "good message")
            assert recorder.connect_count() == 1

    with Mosquitto() as broker, MqttRecorder(broker.port, "nothing") as watcher:
        asyncio.run(run())
    lines = [record.getMessage() for record in caplog.records if "no such node" in record.getMessage()]
    assert len(lines) == 1


def test_flood_of_messages_is_processed_without_starving_the_event_loop() -> None:
    class SlowRecorder(SessionRecorder):
        def message(self, topic: str, payload: bytes, retained: bool) -> None:
            super().message(topic, payload, retained)
            time.sleep(0.0005)

    async def run() -> None:
        async with broker_session(local_broker(broker.port), recorder=SlowRecorder()) as (session, recorder):
            await asyncio.wait_for(session.barrier(), DEFAULT_TIMEOUT_S)
            before = handled = len(recorder.messages)
            largest_batch = 0
            for number in range(2000):
                watcher.send(REPORT, b"%d" % number + b"x" * 800)
            while len(recorder.messages) < before + 2000:
                await asyncio.sleep(0)
                largest_batch, handled = max(largest_batch, len(recorder.messages) - handled), len(recorder.messages)
            assert [int(payload.rstrip(b"x")) for _, payload, _ in recorder.messages[before:]] == list(range(2000))
            # One loop iteration handles at most two batches: one from the buffer and one from the socket.
            assert largest_batch <= 2 * BATCH_SIZE

    with Mosquitto() as broker, MqttRecorder(broker.port, "nothing") as watcher:
        asyncio.run(asyncio.wait_for(run(), DEFAULT_TIMEOUT_S))


@pytest.mark.parametrize("protocol", ["5", "3.1.1"])
def test_large_payloads_arrive_intact_over_tls(protocol: Literal["5", "3.1.1"], tmp_path: Path) -> None:
    files = create_certificates(tmp_path)

    async def run() -> None:
        async with broker_session(local_broker(broker.port, tls=True), protocol=protocol, ca_file=str(files.ca)) as (
            session,
            recorder,
        ):
            await asyncio.wait_for(session.barrier(), DEFAULT_TIMEOUT_S)
            for size in (1, 16_384, 60_000):
                session.publish(PRESENCE, b"x" * size, qos=1)
                expected = (PRESENCE, b"x" * size, False)
                await recorder.until(lambda expected=expected: expected in recorder.messages, f"{size} bytes")  # type: ignore[misc]

    with Mosquitto(tls=files) as broker:
        asyncio.run(run())


def test_wrong_broker_password_is_reported_once_with_hints(tmp_path: Path) -> None:
    (tmp_path / "password").write_text("wrong")

    async def run() -> None:
        endpoints = (local_broker(guarded.port), local_broker(second.port))
        async with broker_session(*endpoints, username="brain", password_file=str(tmp_path / "password")) as (
            session,
            recorder,
        ):
            await recorder.until(lambda: recorder.connect_count() == 1, "session with the second broker")
            assert session.broker == f"127.0.0.1:{second.port}"
            [refusal] = recorder.refusals
            for phrase in (f"127.0.0.1:{guarded.port}", "'brain'", str(tmp_path / "password"), "Not authorized"):
                assert phrase in refusal

    with Mosquitto(users={"brain": "right"}) as guarded, Mosquitto() as second:
        asyncio.run(run())
