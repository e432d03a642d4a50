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
from vagus_controller.mqtt.client import BATCH, BrokerSession
from vagus_lab.mosquitto import PATIENCE_S, Mosquitto, Relay, Watcher, certificates, stop_loop
from vagus_protocol import brokers, topics
from vagus_protocol.codec import MAX_ORDERS

OWN = topics.controller("lab", "brain")
WILL = b'{"v":1,"controller":"brain","session":"s","online":false}'
REPORT = topics.node("lab", "pi", "report")


class Inbox:
    """Records the callbacks of a `BrokerSession` in order."""

    def __init__(self) -> None:
        self.messages: list[tuple[str, bytes, bool]] = []
        self.sessions: list[tuple[bool, str]] = []
        self.refusals: list[str] = []
        self.came = asyncio.Event()

    def message(self, topic: str, payload: bytes, retained: bool) -> None:
        self.messages.append((topic, payload, retained))
        self.came.set()

    def refused(self, text: str) -> None:
        self.refusals.append(text)

    def session(self, connected: bool, reason: str) -> None:
        self.sessions.append((connected, reason))
        self.came.set()

    async def until(self, condition: Callable[[], bool], what: str) -> None:
        try:
            async with asyncio.timeout(PATIENCE_S):
                while not condition():
                    self.came.clear()
                    await self.came.wait()
        except TimeoutError:
            raise AssertionError(f"no {what} within {PATIENCE_S:g} s: {self.sessions}, {self.messages[-10:]}") from None

    def connected(self) -> int:
        return sum(connected for connected, _ in self.sessions)


def at(port: int, tls: bool = False) -> config.Broker:
    return config.Broker(host="127.0.0.1", port=port, tls=tls)


@asynccontextmanager
async def controller(
    *places: config.Broker,
    protocol: Literal["5", "3.1.1"] = "5",
    inbox: Inbox | None = None,
    **settings: Any,
) -> AsyncIterator[tuple[BrokerSession, Inbox]]:
    inbox = inbox or Inbox()
    session = BrokerSession(
        config.Mqtt(brokers=places, protocol=protocol, **settings),
        client_id="vagus-controller-brain",
        subscriptions=topics.controller_subscriptions("lab"),
        will=(OWN, WILL),
        on_message=inbox.message,
        on_session=inbox.session,
        on_refused=inbox.refused,
    )
    session.start()
    try:
        yield session, inbox
    finally:
        await session.stop()


@pytest.mark.parametrize("protocol", ["5", "3.1.1"])
def test_all_retained_messages_arrive_before_the_barrier_returns(protocol: Literal["5", "3.1.1"]) -> None:
    async def run() -> None:
        async with controller(at(broker.port), protocol=protocol) as (session, inbox):
            await asyncio.wait_for(session.barrier(), PATIENCE_S)
            retained = [topic for topic, _, was_retained in inbox.messages if was_retained]
            assert len(retained) == 300
            assert len(set(retained)) == 300
            assert inbox.sessions[0][0]
            assert session.broker == f"127.0.0.1:{broker.port}"

    with Mosquitto() as broker:
        with Watcher(broker.port, "nothing") as fill:
            for number in range(100):
                for leaf in ("presence", "desired", "observed"):
                    topic = f"vagus/1/lab/nodes/n{number}/{leaf}"
                    fill.publish(topic, b"x" * 500, retain=True)
        asyncio.run(run())


@pytest.mark.parametrize("protocol", ["5", "3.1.1"])
def test_maximum_size_orders_are_retained_for_the_next_leader(
    protocol: Literal["5", "3.1.1"],
) -> None:
    orders = b"x" * MAX_ORDERS
    topic = topics.orders("lab", "brain")

    async def run() -> None:
        async with controller(at(broker.port), protocol=protocol) as (session, inbox):
            await asyncio.wait_for(session.barrier(), PATIENCE_S)
            assert session.publish(topic, orders, qos=1, retain=True)
            assert session.publish(REPORT, b"after it", qos=1)
            await inbox.until(lambda: (REPORT, b"after it", False) in inbox.messages, "what came after it")
            assert (topic, orders, False) in inbox.messages, "its own words come back to it"
        async with controller(at(broker.port), protocol=protocol) as (session, inbox):
            await asyncio.wait_for(session.barrier(), PATIENCE_S)
            assert (topic, orders, True) in inbox.messages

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
        async with controller(at(broker.port), protocol=protocol) as (session, inbox):
            await asyncio.wait_for(session.barrier(), PATIENCE_S)
            inbox.messages.clear()
            for topic, payload, qos, properties in sent:
                publisher.publish(topic, payload, qos=qos, properties=properties)
            await inbox.until(lambda: len(inbox.messages) >= len(sent), "all of them")
            # The broker forwards a QoS 2 message only after its handshake, so later messages may overtake it.
            assert sorted(inbox.messages) == sorted((topic, payload, False) for topic, payload, _, _ in sent)
            assert inbox.connected() == 1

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
    """The test blocks the event loop after publishing, so only an immediate write reaches the watcher."""

    async def run() -> None:
        async with controller(at(broker.port)) as (session, _):
            await asyncio.wait_for(session.barrier(), PATIENCE_S)
            assert session.publish(topics.node("lab", "pi", "desired"), b"go", qos=1, retain=True)
            seen = watcher.wait_for(lambda seen: seen.topic.endswith("/desired"), "desired")
            assert seen.payload == b"go"

    with Mosquitto() as broker, Watcher(broker.port) as watcher:
        asyncio.run(run())


def test_last_will_is_published_on_crash_but_not_clean_stop() -> None:
    async def run() -> None:
        with Mosquitto() as second:
            # Closing the connection without a DISCONNECT looks like a crash to the first broker.
            async with controller(at(broker.port), at(second.port)) as (session, inbox):
                await asyncio.wait_for(session.barrier(), PATIENCE_S)
                client = session._client
                assert client is not None
                client.close()
                await inbox.until(lambda: inbox.connected() == 2, "second session")
                await asyncio.to_thread(
                    watcher.wait_for, lambda seen: seen.payload == WILL and not seen.retained, "will"
                )
        async with controller(at(broker.port)) as (session, _):
            await asyncio.wait_for(session.barrier(), PATIENCE_S)
            session.publish(OWN, b"goodbye", qos=1, retain=True)
        await asyncio.to_thread(watcher.wait_for, lambda seen: seen.payload == b"goodbye", "goodbye")
        assert not watcher.drain(0.5)

    with Mosquitto() as broker, Watcher(broker.port, OWN) as watcher:
        asyncio.run(run())


def test_session_reconnects_and_republishes_presence_after_broker_restart() -> None:
    async def run() -> None:
        async with controller(at(broker.port)) as (session, inbox):
            await asyncio.wait_for(session.barrier(), PATIENCE_S)
            session.publish(OWN, b"presence", qos=1, retain=True)
            broker.kill()
            await inbox.until(lambda: not inbox.sessions[-1][0], "loss")
            assert not session.connected
            assert not session.publish(OWN, b"presence", qos=1, retain=True)
            broker.start()
            await asyncio.wait_for(session.barrier(), PATIENCE_S)
            assert inbox.connected() == 2
            # The session republished its latest presence message.
            assert inbox.messages[-1] == (OWN, b"presence", False)

    with Mosquitto() as broker:
        asyncio.run(run())


def test_session_switches_to_next_broker_when_first_freezes() -> None:
    async def run() -> None:
        async with controller(at(first.port), at(second.port)) as (session, inbox):
            await asyncio.wait_for(session.barrier(), PATIENCE_S)
            first.freeze()
            await inbox.until(lambda: inbox.connected() == 2, "second session")
            assert session.broker == f"127.0.0.1:{second.port}"
            await asyncio.wait_for(session.barrier(), PATIENCE_S)
            watcher.publish(REPORT, b"r")
            await inbox.until(lambda: (REPORT, b"r", False) in inbox.messages, "report")

    with Mosquitto() as first, Mosquitto() as second, Watcher(second.port, "nothing") as watcher:
        asyncio.run(run())


def test_connecting_to_a_frozen_broker_never_blocks_the_loop() -> None:
    async def run() -> None:
        worst = 0.0
        async with controller(at(broker.port, tls=True)):
            until = time.monotonic() + 2.0
            while time.monotonic() < until:
                before = time.monotonic()
                await asyncio.sleep(0.01)
                worst = max(worst, time.monotonic() - before - 0.01)
        assert worst < 0.5

    with Mosquitto() as broker:
        broker.freeze()
        asyncio.run(run())


def test_session_returns_to_preferred_address_of_the_same_broker(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(brokers, "RETURN_S", 1.0)

    async def run() -> None:
        with Mosquitto() as closed:
            first = closed.port
        async with controller(at(first), at(broker.ports[1])) as (session, inbox):
            await asyncio.wait_for(session.barrier(), PATIENCE_S)
            session.publish(OWN, b"presence", qos=1, retain=True)
            with Relay(first, broker.ports[0]):
                await inbox.until(lambda: session.broker == f"127.0.0.1:{first}", "return")
                await asyncio.wait_for(session.barrier(), PATIENCE_S)
                # The broker published the replaced session's last will, and the new presence has overwritten it.
                with Watcher(broker.port, OWN) as late:
                    assert late.wait_for(lambda seen: True, "presence").payload == b"presence"
                assert all(connected for connected, _ in inbox.sessions)

    with Mosquitto(listeners=2) as broker:
        asyncio.run(run())


def test_message_handler_exception_is_logged_once_and_session_continues(caplog: pytest.LogCaptureFixture) -> None:
    class Failing(Inbox):
        def message(self, topic: str, payload: bytes, retained: bool) -> None:
            super().message(topic, payload, retained)
            if payload == b"bad":
                raise KeyError("no such node")

    async def run() -> None:
        async with controller(at(broker.port), inbox=Failing()) as (session, inbox):
            await asyncio.wait_for(session.barrier(), PATIENCE_S)
            for payload in (b"bad",) * 50 + (b"good",):
                watcher.publish(REPORT, payload)
            await inbox.until(lambda: (REPORT, b"good", False) in inbox.messages, "the good one")
            assert inbox.connected() == 1

    with Mosquitto() as broker, Watcher(broker.port, "nothing") as watcher:
        asyncio.run(run())
    lines = [record.getMessage() for record in caplog.records if "no such node" in record.getMessage()]
    assert len(lines) == 1


def test_message_burst_is_fully_processed_without_starving_the_loop() -> None:
    class Slow(Inbox):
        def message(self, topic: str, payload: bytes, retained: bool) -> None:
            super().message(topic, payload, retained)
            time.sleep(0.0005)

    async def run() -> None:
        async with controller(at(broker.port), inbox=Slow()) as (session, inbox):
            await asyncio.wait_for(session.barrier(), PATIENCE_S)
            before = handled = len(inbox.messages)
            most = 0
            for number in range(2000):
                watcher.send(REPORT, b"%d" % number + b"x" * 800)
            while len(inbox.messages) < before + 2000:
                await asyncio.sleep(0)
                most, handled = max(most, len(inbox.messages) - handled), len(inbox.messages)
            assert [int(payload.rstrip(b"x")) for _, payload, _ in inbox.messages[before:]] == list(range(2000))
            # One loop iteration handles at most two batches: one from the buffer and one from the socket.
            assert most <= 2 * BATCH

    with Mosquitto() as broker, Watcher(broker.port, "nothing") as watcher:
        asyncio.run(asyncio.wait_for(run(), PATIENCE_S))


@pytest.mark.parametrize("protocol", ["5", "3.1.1"])
def test_tls_session_with_private_ca_carries_large_payloads(protocol: Literal["5", "3.1.1"], tmp_path: Path) -> None:
    made = certificates(tmp_path)

    async def run() -> None:
        async with controller(at(broker.port, tls=True), protocol=protocol, ca_file=str(made.ca)) as (session, inbox):
            await asyncio.wait_for(session.barrier(), PATIENCE_S)
            for size in (1, 16_384, 60_000):
                session.publish(OWN, b"x" * size, qos=1)
                expected = (OWN, b"x" * size, False)
                await inbox.until(lambda expected=expected: expected in inbox.messages, f"{size} bytes")  # type: ignore[misc]

    with Mosquitto(tls=made) as broker:
        asyncio.run(run())


def test_wrong_broker_password_is_reported_once_with_hints(tmp_path: Path) -> None:
    (tmp_path / "password").write_text("wrong")

    async def run() -> None:
        places = (at(guarded.port), at(second.port))
        async with controller(*places, username="brain", password_file=str(tmp_path / "password")) as (session, inbox):
            await inbox.until(lambda: inbox.connected() == 1, "session with the second broker")
            assert session.broker == f"127.0.0.1:{second.port}"
            [told] = inbox.refusals
            for word in (f"127.0.0.1:{guarded.port}", "'brain'", str(tmp_path / "password"), "Not authorized"):
                assert word in told

    with Mosquitto(users={"brain": "right"}) as guarded, Mosquitto() as second:
        asyncio.run(run())
