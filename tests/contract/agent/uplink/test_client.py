"""Tests the uplink, which is the agent's connection to its MQTT broker, against a real Mosquitto."""

import asyncio
import queue
import socket
import threading
import time
from collections.abc import Callable
from pathlib import Path
from types import TracebackType
from typing import Any, Literal

import paho.mqtt.client as mqtt
import pytest
from paho.mqtt.enums import CallbackAPIVersion

from vagus_agent import config
from vagus_agent.uplink.client import Session, Uplink
from vagus_lab.mosquitto import (
    DEFAULT_TIMEOUT_S,
    Mosquitto,
    MqttRecorder,
    RecordedMessage,
    TcpRelay,
    create_certificates,
)
from vagus_lab.polling import until
from vagus_protocol import brokers, compression, topics
from vagus_protocol.codec import decode, encode
from vagus_protocol.messages import Event, EventKind, Presence
from vagus_runtime import names

PRESENCE = topics.node("lab", "pi", "presence")
OBSERVED = topics.node("lab", "pi", "observed")
REPORT = topics.node("lab", "pi", "report")
COMPRESSED = topics.compressed("lab", "pi")
EVENT = topics.node("lab", "pi", "event")
DESIRED = topics.node("lab", "pi", "desired")
WILL = Presence(v=1, node="pi", session="s1", online=False, reason="connection lost")
BIRTH = Presence(v=1, node="pi", session="s1", online=True)
GOODBYE = Presence(v=1, node="pi", session="s1", online=False, reason="stopped")


def make_event(seq: int) -> Event:
    return Event(v=1, node="pi", session="s1", seq=seq, kind=EventKind.LINK, text="t")


class UplinkHarness:
    """Runs an `Uplink` on an event loop in a thread, so that tests can use blocking waits."""

    def __init__(
        self,
        *brokers: config.BrokerConfig,
        protocol: Literal["5", "3.1.1"] = "5",
        backlog: int = 500,
        start: bool = True,
        on_desired: Callable[[bytes], None] | None = None,
        **settings: str,
    ) -> None:
        self._start = start
        self.sessions: queue.Queue[tuple[Session | None, str]] = queue.Queue()
        self.refusals: queue.Queue[str] = queue.Queue()
        self.desired: queue.Queue[bytes] = queue.Queue()
        self._on_desired = on_desired or self.desired.put
        self.controllers: queue.Queue[tuple[str, bytes]] = queue.Queue()
        self._settings = config.MqttConfig(brokers=brokers, protocol=protocol, backlog=backlog, **settings)
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever)
        self.uplink: Uplink

    def __enter__(self) -> "UplinkHarness":
        self._thread.start()
        self.call(self._create_uplink)
        self.call(lambda: self.uplink.publish_retained("presence", encode(BIRTH)))
        if self._start:
            self.call(self.uplink.start)
        return self

    def publish(self, message: Event) -> None:
        self.call(lambda: self.uplink.publish_event(message))

    def _create_uplink(self) -> None:
        self.uplink = Uplink(
            self._settings,
            fleet="lab",
            node="pi",
            loop=self._loop,
            will=encode(WILL),
            on_desired=self._on_desired,
            on_controllers=lambda topic, payload, retained: self.controllers.put((topic, payload)),
            on_session=lambda session, reason: self.sessions.put((session, reason)),
            on_refused=self.refusals.put,
        )

    def call(self, function: Callable[[], object]) -> None:
        async def run() -> None:
            function()

        asyncio.run_coroutine_threadsafe(run(), self._loop).result(DEFAULT_TIMEOUT_S)

    def stop(self) -> None:
        asyncio.run_coroutine_threadsafe(self.uplink.stop(encode(GOODBYE)), self._loop).result(DEFAULT_TIMEOUT_S)

    def wait_for_session(self) -> Session:
        """Wait for the next established broker session and return it."""
        deadline = time.monotonic() + DEFAULT_TIMEOUT_S
        while True:
            session, _ = self.sessions.get(timeout=max(deadline - time.monotonic(), 0.001))
            if session is not None:
                return session

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, tb: TracebackType | None) -> None:
        self.stop()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(5)
        self._loop.close()


def local_broker(port: int, **options: Any) -> config.BrokerConfig:
    return config.BrokerConfig(host="127.0.0.1", port=port, **options)


def is_presence(online: bool) -> Callable[[RecordedMessage], bool]:
    def matches(received: RecordedMessage) -> bool:
        if received.topic != PRESENCE:
            return False
        message = decode(received.payload, Presence)
        return isinstance(message, Presence) and message.online is online

    return matches


def is_event(message: RecordedMessage) -> bool:
    return message.topic == EVENT


def seq_of(received: RecordedMessage) -> int:
    message = decode(received.payload, Event)
    assert isinstance(message, Event), message
    return message.seq


@pytest.mark.parametrize("protocol", ["5", "3.1.1"])
def test_uplink_publishes_and_receives_every_message_type(protocol: Literal["5", "3.1.1"]) -> None:
    with (
        Mosquitto() as broker,
        MqttRecorder(broker.port) as watcher,
        UplinkHarness(local_broker(broker.port), protocol=protocol) as agent,
    ):
        assert agent.wait_for_session().index == 0
        birth = watcher.wait_for(is_presence(True), "birth")
        assert decode(birth.payload, Presence) == BIRTH
        agent.call(lambda: agent.uplink.publish_report(b"a report"))
        assert watcher.wait_for(lambda message: message.topic == REPORT, "report") == RecordedMessage(
            REPORT, b"a report", False, 0
        )
        agent.publish(make_event(1))
        assert seq_of(watcher.wait_for(is_event, "event")) == 1
        watcher.publish(DESIRED, b"\xff not json", retain=True)
        assert agent.desired.get(timeout=DEFAULT_TIMEOUT_S) == b"\xff not json"
        watcher.publish(topics.controller("lab", "brain"), b"{}")
        assert agent.controllers.get(timeout=DEFAULT_TIMEOUT_S) == (topics.controller("lab", "brain"), b"{}")


def test_agent_is_shown_as_offline_after_a_lost_connection_and_after_a_clean_stop() -> None:
    with Mosquitto() as broker, MqttRecorder(broker.port) as watcher:
        with UplinkHarness(local_broker(broker.port)) as agent:
            agent.wait_for_session()
            watcher.wait_for(is_presence(True), "birth")
            _take_over(broker.port)
            will = watcher.wait_for(is_presence(False), "last will")
            assert decode(will.payload, Presence) == WILL
            watcher.wait_for(is_presence(True), "birth after the break")
        goodbye = watcher.wait_for(is_presence(False), "goodbye")
        assert decode(goodbye.payload, Presence) == GOODBYE
        assert not [message for message in watcher.drain() if message.topic == PRESENCE]


def test_becoming_frugal_starts_a_new_session() -> None:
    with Mosquitto() as broker, MqttRecorder(broker.port) as watcher, UplinkHarness(local_broker(broker.port)) as agent:
        for frugal in (False, True, False):
            agent.uplink.set_frugal(frugal=frugal)
            agent.wait_for_session()
            watcher.wait_for(is_presence(True), "birth")


def _take_over(port: int) -> None:
    """Make the broker drop the agent's session by briefly connecting with the same client ID."""
    duplicate = mqtt.Client(CallbackAPIVersion.VERSION2, client_id="vagus-lab-pi")
    duplicate.connect("127.0.0.1", port)
    deadline = time.monotonic() + DEFAULT_TIMEOUT_S
    while not duplicate.is_connected() and time.monotonic() < deadline:
        duplicate.loop(0.05)
    duplicate.disconnect()


def test_retained_messages_are_republished_after_broker_restart() -> None:
    with Mosquitto() as broker, UplinkHarness(local_broker(broker.port)) as agent:
        agent.wait_for_session()
        agent.call(lambda: agent.uplink.publish_retained("observed", b"observed 1"))
        broker.kill()
        agent.call(lambda: agent.uplink.publish_retained("observed", b"observed 2"))
        broker.start()
        agent.wait_for_session()
        with MqttRecorder(broker.port) as watcher:
            message = [watcher.wait_for(lambda message: message.topic != REPORT, "announcement") for _ in range(2)]
        assert {item.topic: item.payload for item in message} == {PRESENCE: encode(BIRTH), OBSERVED: b"observed 2"}


def test_agent_keeps_the_newest_events_while_offline_and_sends_them_in_order_later() -> None:
    with (
        Mosquitto() as broker,
        MqttRecorder(broker.port) as watcher,
        UplinkHarness(local_broker(broker.port), backlog=3, start=False) as agent,
    ):
        for seq in range(5):
            agent.publish(make_event(seq))
        agent.call(lambda: agent.uplink.publish_report(b"dropped: there is no session"))
        assert agent.uplink.dropped_events == 2
        time.sleep(0.2)
        agent.call(agent.uplink.start)
        agent.wait_for_session()
        agent.publish(make_event(5))
        watcher.wait_for(is_presence(True), "birth, before the backlog")
        events = [watcher.wait_for(lambda received: received.topic != PRESENCE, "event") for _ in range(4)]
        decoded = [decode(received.payload, Event) for received in events]
        assert [message.seq for message in decoded if isinstance(message, Event)] == [2, 3, 4, 5]
        ages = [message.age_s for message in decoded if isinstance(message, Event)]
        assert all(0.2 <= age < DEFAULT_TIMEOUT_S for age in ages[:3])
        assert ages[3] < min(ages[:3])


def test_unacknowledged_events_are_sent_to_the_next_broker_when_the_first_freezes() -> None:
    with (
        Mosquitto() as first,
        Mosquitto() as second,
        MqttRecorder(second.port) as watcher,
        UplinkHarness(local_broker(first.port), local_broker(second.port)) as agent,
    ):
        assert agent.wait_for_session().index == 0
        agent.call(lambda: agent.uplink.publish_report(b"a report", calm=True))
        time.sleep(0.3)
        first.freeze()
        frozen = time.monotonic()
        agent.publish(make_event(1))
        assert agent.wait_for_session().index == 1
        elapsed = time.monotonic() - frozen
        received = watcher.wait_for(is_event, "event")
        message = decode(received.payload, Event)
        assert isinstance(message, Event)
        assert message.seq == 1
        # The event's age is measured from the time when the event happened. Sending the event again does not reset it.
        assert elapsed - 0.5 <= message.age_s <= time.monotonic() - frozen + 0.5


@pytest.mark.parametrize("named", [False, True])
def test_uplink_skips_a_broker_address_that_drops_packets(named: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """The dead address comes first in the broker list or in a name's DNS results, as when a home's IPv6 is broken.

    A listener with a full queue simulates the dead address: the kernel drops further SYNs, so an attempt to connect
    would go on for minutes.
    """
    with Mosquitto() as broker, socket.socket() as blackhole:
        address = ("127.0.0.2", broker.port)
        blackhole.bind(address)
        blackhole.listen(0)
        fillers = []
        for _ in range(4):
            filler = socket.socket()
            filler.setblocking(False)
            filler.connect_ex(address)
            fillers.append(filler)
        listed = [config.BrokerConfig(host="127.0.0.2", port=broker.port), local_broker(broker.port)]
        if named:
            monkeypatch.setattr(names, "_getaddrinfo", lambda _: [entry.host for entry in listed])
        with UplinkHarness(
            *([config.BrokerConfig(host="broker.example", port=broker.port)] if named else listed)
        ) as agent:
            assert agent.wait_for_session().index == (0 if named else 1)
        for filler in fillers:
            filler.close()


def test_agent_switches_to_another_broker_address_when_a_path_goes_down() -> None:
    """Both addresses lead to the same broker, so the new session replaces the old one."""
    with Mosquitto(listeners=2) as broker, MqttRecorder(broker.port) as watcher:
        backup, overlay = (
            local_broker(port, peer="hub", path=path) for port, path in zip(broker.ports, ("b", "o"), strict=True)
        )
        with UplinkHarness(backup, overlay) as agent:
            assert agent.wait_for_session().index == 0
            agent.call(lambda: agent.uplink.path_down("hub", "o"))
            agent.call(lambda: agent.uplink.path_down("hub", "b"))
            assert agent.wait_for_session().index == 1
            presences = [message for message in watcher.drain(0.7) if message.topic == PRESENCE]
            assert is_presence(True)(presences[-1])
        watcher.wait_for(is_presence(False), "goodbye")


def test_agent_returns_to_the_preferred_broker_address_once_it_is_reachable_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The session moves from the broker's second address to its first without losing messages."""
    monkeypatch.setattr(brokers, "RETURN_S", 1.0)
    with Mosquitto(listeners=2) as broker, MqttRecorder(broker.ports[1]) as watcher:
        with Mosquitto() as closed:
            first = closed.port
        with UplinkHarness(local_broker(first), local_broker(broker.ports[1])) as agent:
            assert agent.wait_for_session().index == 1
            relay = TcpRelay(first, broker.ports[0])
            with relay:
                assert agent.wait_for_session().index == 0
                agent.publish(make_event(1))
                assert seq_of(watcher.wait_for(is_event, "event by the first address")) == 1
                presences = [message for message in watcher.drain(0.7) if message.topic == PRESENCE]
                assert not presences or is_presence(True)(presences[-1])
                with MqttRecorder(broker.ports[1], PRESENCE) as late:
                    assert is_presence(True)(late.wait_for(lambda message: True, "retained presence"))


def test_agent_announces_itself_again_if_broker_wrongly_shows_it_offline() -> None:
    with Mosquitto() as broker, MqttRecorder(broker.port) as watcher, UplinkHarness(local_broker(broker.port)) as agent:
        agent.wait_for_session()
        watcher.wait_for(is_presence(True), "birth")
        watcher.publish(PRESENCE, encode(WILL), retain=True)
        watcher.wait_for(is_presence(False), "stale will")
        watcher.wait_for(is_presence(True), "answer")
        assert not watcher.drain(1.3)


def test_wrong_broker_password_is_reported_once_with_hints(tmp_path: Path) -> None:
    password_file = tmp_path / "password"
    password_file.write_text("wrong\n")
    with (
        Mosquitto(users={"pi": "right", "watcher": "w"}) as guarded,
        Mosquitto() as open_broker,
        UplinkHarness(
            local_broker(guarded.port),
            local_broker(open_broker.port),
            username="pi",
            password_file=str(password_file),
            start=True,
        ) as agent,
    ):
        assert agent.wait_for_session().index == 1
        refusal = agent.refusals.get_nowait()
        assert agent.refusals.empty()
        for phrase in (f"127.0.0.1:{guarded.port}", "'pi'", str(password_file), "Not authorized"):
            assert phrase in refusal


def test_uplink_keeps_retrying_and_connects_once_password_is_fixed(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(brokers, "REFUSED_FIRST_S", 0.4)
    password_file = tmp_path / "password"
    with (
        Mosquitto(users={"pi": "right"}) as broker,
        UplinkHarness(local_broker(broker.port), username="pi", password_file=str(password_file)) as agent,
    ):
        agent.publish(make_event(1))
        time.sleep(0.3)
        assert agent.sessions.empty()
        password_file.write_text("right\n")
        assert agent.wait_for_session().index == 0


@pytest.mark.parametrize("protocol", ["5", "3.1.1"])
def test_uplink_delivers_events_over_tls_with_private_ca(protocol: Literal["5", "3.1.1"], tmp_path: Path) -> None:
    files = create_certificates(tmp_path)
    with (
        Mosquitto(tls=files) as broker,
        MqttRecorder(broker.port, ca=str(files.ca)),
        UplinkHarness(local_broker(broker.port, tls=True), protocol=protocol, ca_file=str(files.ca)) as agent,
    ):
        agent.wait_for_session()
        for seq in range(50):
            agent.publish(make_event(seq))
        until(lambda: len(agent.uplink._backlog) == 0, "the backlog to be empty")


def test_events_without_subscribers_are_held_until_a_controller_appears() -> None:
    with Mosquitto() as broker, UplinkHarness(local_broker(broker.port)) as agent:
        agent.wait_for_session()
        for seq in range(20):
            agent.publish(make_event(seq))
        time.sleep(0.5)
        with MqttRecorder(broker.port) as watcher:
            watcher.publish(topics.controller("lab", "brain"), b"{}")
            assert [seq_of(watcher.wait_for(is_event, f"event {seq}")) for seq in range(20)] == list(range(20))


def test_untrusted_broker_certificate_is_rejected_and_logged(caplog: pytest.LogCaptureFixture, tmp_path: Path) -> None:
    caplog.set_level("INFO")
    for name in ("ours", "theirs"):
        (tmp_path / name).mkdir()
    trusted, untrusted = create_certificates(tmp_path / "ours"), create_certificates(tmp_path / "theirs")
    with (
        Mosquitto(tls=untrusted) as broker,
        Mosquitto() as second,
        UplinkHarness(local_broker(broker.port, tls=True), local_broker(second.port), ca_file=str(trusted.ca)) as agent,
    ):
        assert agent.wait_for_session().index == 1
    assert any("TLS failed" in record.getMessage() and "ca_file" in record.getMessage() for record in caplog.records)


def test_exception_in_a_callback_is_logged_and_the_session_continues(caplog: pytest.LogCaptureFixture) -> None:
    def fail(payload: bytes) -> None:
        raise ValueError(f"cannot take {len(payload)} bytes")

    with (
        Mosquitto() as broker,
        MqttRecorder(broker.port) as watcher,
        UplinkHarness(local_broker(broker.port), on_desired=fail) as agent,
    ):
        agent.wait_for_session()
        for size in (0, 1, 70_000):
            watcher.publish(DESIRED, b"x" * size)
        watcher.publish(topics.controller("lab", "brain"), b"still here")
        assert agent.controllers.get(timeout=DEFAULT_TIMEOUT_S)[1] == b"still here"
        agent.publish(make_event(1))
        assert seq_of(watcher.wait_for(is_event, "event")) == 1
    assert any("cannot take 1 bytes" in record.getMessage() for record in caplog.records)


def test_agent_logs_when_the_brokers_acl_refuses_a_message(caplog: pytest.LogCaptureFixture, tmp_path: Path) -> None:
    (tmp_path / "password").write_text("p")
    acl = f"user pi\ntopic readwrite {PRESENCE}\n"
    with (
        Mosquitto(users={"pi": "p"}, acl=acl) as broker,
        UplinkHarness(local_broker(broker.port), username="pi", password_file=str(tmp_path / "password")) as agent,
    ):
        agent.wait_for_session()
        agent.publish(make_event(1))
        until(lambda: len(agent.uplink._backlog) == 0, "the backlog to be empty")
    assert any("does not allow user 'pi' to publish" in record.getMessage() for record in caplog.records)


def test_uplink_stops_cleanly_without_a_reachable_broker() -> None:
    with Mosquitto() as closed:
        port = closed.port
    with UplinkHarness(local_broker(port)) as agent:
        time.sleep(0.2)
        agent.stop()


def report_topics(agent: UplinkHarness, watcher: MqttRecorder) -> list[str]:
    """Publish three compressible reports, assert that each arrives, and return the topics that they used."""
    used_topics = []
    for number in range(3):
        payload = b"report %d" % number
        agent.call(lambda payload=payload: agent.uplink.publish_report(payload, compress=True))
        message = watcher.wait_for(
            lambda message: message.topic in (REPORT, COMPRESSED) and bool(message.payload), "a report"
        )
        assert (message.payload if message.topic == REPORT else compression.expand(message.payload)) == payload
        used_topics.append(message.topic)
        # Once this event is acknowledged, the broker has also responded to all earlier messages.
        agent.publish(make_event(number + 1))
        watcher.wait_for(is_event, "the event")
        until(lambda: not len(agent.uplink._backlog), "the broker to acknowledge the event")
    return used_topics


@pytest.mark.parametrize(
    ("protocol", "allowed", "later"), [("5", True, COMPRESSED), ("5", False, REPORT), ("3.1.1", True, REPORT)]
)
def test_reports_are_compressed_only_if_the_broker_allows_the_topic_for_compressed_reports(
    protocol, allowed, later
) -> None:
    written = (REPORT, EVENT, PRESENCE, *[COMPRESSED] * allowed)
    acl = "topic read #\n" + "".join(f"topic write {topic}\n" for topic in written)
    with (
        Mosquitto(acl=acl) as broker,
        MqttRecorder(broker.port) as watcher,
        UplinkHarness(local_broker(broker.port), protocol=protocol) as agent,
    ):
        agent.wait_for_session()
        assert report_topics(agent, watcher) == [REPORT, later, later]


def test_compression_stays_off_if_the_broker_dies_before_accepting_a_compressed_message() -> None:
    with Mosquitto() as broker, UplinkHarness(local_broker(broker.port)) as agent:
        agent.wait_for_session()
        broker.freeze()
        agent.call(lambda: agent.uplink.publish_report(b"a report", compress=True))
        until(lambda: not agent.uplink._reports, "the report and the compression test to be sent")
        broker.kill()
        broker.start()
        agent.wait_for_session()
        with MqttRecorder(broker.port) as watcher:
            assert report_topics(agent, watcher) == [REPORT] * 3


@pytest.mark.parametrize(("host", "family"), [("127.0.0.1", socket.AF_INET), ("::1", socket.AF_INET6)])
def test_connection_to_the_broker_uses_tcp_segments_that_fit_a_small_mtu(
    host: str, family: socket.AddressFamily
) -> None:
    with (
        socket.create_server((host, 0), family=family) as server,
        UplinkHarness(config.BrokerConfig(host=host, port=server.getsockname()[1])),
    ):
        server.settimeout(DEFAULT_TIMEOUT_S)
        with server.accept()[0] as connection:
            assert connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG) <= 1220
