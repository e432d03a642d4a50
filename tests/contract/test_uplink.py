"""Tests the agent's MQTT uplink against a real Mosquitto."""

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
from vagus_lab.mosquitto import PATIENCE_S, Mosquitto, Relay, Seen, Watcher, certificates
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


def event(seq: int) -> Event:
    return Event(v=1, node="pi", session="s1", seq=seq, kind=EventKind.LINK, text="t")


class Agent:
    """Runs an `Uplink` on an event loop in a thread, so that tests can use blocking waits."""

    def __init__(
        self,
        *brokers: config.Broker,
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
        self._settings = config.Mqtt(brokers=brokers, protocol=protocol, backlog=backlog, **settings)
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever)
        self.uplink: Uplink

    def __enter__(self) -> "Agent":
        self._thread.start()
        self.call(self._make)
        self.call(lambda: self.uplink.publish_retained("presence", encode(BIRTH)))
        if self._start:
            self.call(self.uplink.start)
        return self

    def publish(self, message: Event) -> None:
        self.call(lambda: self.uplink.publish_event(message))

    def _make(self) -> None:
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

        asyncio.run_coroutine_threadsafe(run(), self._loop).result(PATIENCE_S)

    def stop(self) -> None:
        asyncio.run_coroutine_threadsafe(self.uplink.stop(encode(GOODBYE)), self._loop).result(PATIENCE_S)

    def session(self) -> Session:
        """Wait for the next established broker session and return it."""
        deadline = time.monotonic() + PATIENCE_S
        while True:
            session, _ = self.sessions.get(timeout=max(deadline - time.monotonic(), 0.001))
            if session is not None:
                return session

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, tb: TracebackType | None) -> None:
        self.stop()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(5)
        self._loop.close()


def at(port: int, **more: Any) -> config.Broker:
    return config.Broker(host="127.0.0.1", port=port, **more)


def presence(online: bool) -> Callable[[Seen], bool]:
    def wanted(seen: Seen) -> bool:
        if seen.topic != PRESENCE:
            return False
        message = decode(seen.payload, Presence)
        return isinstance(message, Presence) and message.online is online

    return wanted


def is_event(seen: Seen) -> bool:
    return seen.topic == EVENT


def seq_of(seen: Seen) -> int:
    message = decode(seen.payload, Event)
    assert isinstance(message, Event), message
    return message.seq


@pytest.mark.parametrize("protocol", ["5", "3.1.1"])
def test_uplink_publishes_and_receives_every_message_type(protocol: Literal["5", "3.1.1"]) -> None:
    with Mosquitto() as broker, Watcher(broker.port) as watcher, Agent(at(broker.port), protocol=protocol) as agent:
        assert agent.session().index == 0
        birth = watcher.wait_for(presence(True), "birth")
        assert decode(birth.payload, Presence) == BIRTH
        agent.call(lambda: agent.uplink.publish_report(b"a report"))
        assert watcher.wait_for(lambda seen: seen.topic == REPORT, "report") == Seen(REPORT, b"a report", False, 0)
        agent.publish(event(1))
        assert seq_of(watcher.wait_for(is_event, "event")) == 1
        watcher.publish(DESIRED, b"\xff not json", retain=True)
        assert agent.desired.get(timeout=PATIENCE_S) == b"\xff not json"
        watcher.publish(topics.controller("lab", "brain"), b"{}")
        assert agent.controllers.get(timeout=PATIENCE_S) == (topics.controller("lab", "brain"), b"{}")


def test_lost_connection_publishes_will_and_clean_stop_publishes_goodbye() -> None:
    with Mosquitto() as broker, Watcher(broker.port) as watcher:
        with Agent(at(broker.port)) as agent:
            agent.session()
            watcher.wait_for(presence(True), "birth")
            _take_over(broker.port)
            will = watcher.wait_for(presence(False), "last will")
            assert decode(will.payload, Presence) == WILL
            watcher.wait_for(presence(True), "birth after the break")
        goodbye = watcher.wait_for(presence(False), "goodbye")
        assert decode(goodbye.payload, Presence) == GOODBYE
        assert not [seen for seen in watcher.drain() if seen.topic == PRESENCE]


def _take_over(port: int) -> None:
    """Make the broker drop the agent's session by briefly connecting with the same client ID."""
    thief = mqtt.Client(CallbackAPIVersion.VERSION2, client_id="vagus-lab-pi")
    thief.connect("127.0.0.1", port)
    deadline = time.monotonic() + PATIENCE_S
    while not thief.is_connected() and time.monotonic() < deadline:
        thief.loop(0.05)
    thief.disconnect()


def test_retained_messages_are_republished_after_broker_restart() -> None:
    with Mosquitto() as broker, Agent(at(broker.port)) as agent:
        agent.session()
        agent.call(lambda: agent.uplink.publish_retained("observed", b"observed 1"))
        broker.kill()
        agent.call(lambda: agent.uplink.publish_retained("observed", b"observed 2"))
        broker.start()
        agent.session()
        with Watcher(broker.port) as watcher:
            seen = [watcher.wait_for(lambda seen: seen.topic != REPORT, "announcement") for _ in range(2)]
        assert {one.topic: one.payload for one in seen} == {PRESENCE: encode(BIRTH), OBSERVED: b"observed 2"}


def test_event_backlog_keeps_order_and_age_and_drops_the_oldest() -> None:
    with (
        Mosquitto() as broker,
        Watcher(broker.port) as watcher,
        Agent(at(broker.port), backlog=3, start=False) as agent,
    ):
        for seq in range(5):
            agent.publish(event(seq))
        agent.call(lambda: agent.uplink.publish_report(b"dropped: there is no session"))
        assert agent.uplink.dropped_events == 2
        time.sleep(0.2)
        agent.call(agent.uplink.start)
        agent.session()
        agent.publish(event(5))
        watcher.wait_for(presence(True), "birth, before the backlog")
        events = [watcher.wait_for(lambda seen: seen.topic != PRESENCE, "event") for _ in range(4)]
        decoded = [decode(seen.payload, Event) for seen in events]
        assert [message.seq for message in decoded if isinstance(message, Event)] == [2, 3, 4, 5]
        ages = [message.age_s for message in decoded if isinstance(message, Event)]
        assert all(0.2 <= age < PATIENCE_S for age in ages[:3])
        assert ages[3] < min(ages[:3])


def test_unacknowledged_events_go_to_next_broker_when_first_freezes() -> None:
    with (
        Mosquitto() as first,
        Mosquitto() as second,
        Watcher(second.port) as watcher,
        Agent(at(first.port), at(second.port)) as agent,
    ):
        assert agent.session().index == 0
        time.sleep(0.3)
        first.freeze()
        frozen = time.monotonic()
        agent.publish(event(1))
        assert agent.session().index == 1
        took = time.monotonic() - frozen
        seen = watcher.wait_for(is_event, "event")
        message = decode(seen.payload, Event)
        assert isinstance(message, Event)
        assert message.seq == 1
        # The age counts from when the event happened, not from when it was resent.
        assert took - 0.5 <= message.age_s <= time.monotonic() - frozen + 0.5


@pytest.mark.parametrize("named", [False, True])
def test_uplink_skips_a_broker_address_that_drops_packets(named: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """The dead address comes first in the broker list or in a name's DNS results, like broken home IPv6.

    A listener with a full queue simulates it: the kernel drops further SYNs, and a connect would retry for minutes.
    """
    with Mosquitto() as broker, socket.socket() as hole:
        where = ("127.0.0.2", broker.port)
        hole.bind(where)
        hole.listen(0)
        fillers = []
        for _ in range(4):
            filler = socket.socket()
            filler.setblocking(False)
            filler.connect_ex(where)
            fillers.append(filler)
        listed = [config.Broker(host="127.0.0.2", port=broker.port), at(broker.port)]
        if named:
            monkeypatch.setattr(names, "_ask", lambda _: [each.host for each in listed])
        with Agent(*([config.Broker(host="broker.example", port=broker.port)] if named else listed)) as agent:
            assert agent.session().index == (0 if named else 1)
        for filler in fillers:
            filler.close()


def test_path_down_switches_broker_address_and_node_stays_online() -> None:
    """Both addresses lead to the same broker, so the new session replaces the old one."""
    with Mosquitto(listeners=2) as broker, Watcher(broker.port) as watcher:
        backup, overlay = (at(port, peer="hub", path=path) for port, path in zip(broker.ports, ("b", "o"), strict=True))
        with Agent(backup, overlay) as agent:
            assert agent.session().index == 0
            agent.call(lambda: agent.uplink.path_down("hub", "o"))
            agent.call(lambda: agent.uplink.path_down("hub", "b"))
            assert agent.session().index == 1
            presences = [seen for seen in watcher.drain(0.7) if seen.topic == PRESENCE]
            assert presence(True)(presences[-1])
        watcher.wait_for(presence(False), "goodbye")


def test_uplink_returns_to_preferred_broker_address_once_reachable(monkeypatch: pytest.MonkeyPatch) -> None:
    """The session moves from the broker's second address to its first without losing messages."""
    monkeypatch.setattr(brokers, "RETURN_S", 1.0)
    with Mosquitto(listeners=2) as broker, Watcher(broker.ports[1]) as watcher:
        with Mosquitto() as closed:
            first = closed.port
        with Agent(at(first), at(broker.ports[1])) as agent:
            assert agent.session().index == 1
            relay = Relay(first, broker.ports[0])
            with relay:
                assert agent.session().index == 0
                agent.publish(event(1))
                assert seq_of(watcher.wait_for(is_event, "event by the first address")) == 1
                presences = [seen for seen in watcher.drain(0.7) if seen.topic == PRESENCE]
                assert not presences or presence(True)(presences[-1])
                with Watcher(broker.ports[1], PRESENCE) as late:
                    assert presence(True)(late.wait_for(lambda seen: True, "retained presence"))


def test_stale_offline_presence_is_corrected_by_republishing() -> None:
    with Mosquitto() as broker, Watcher(broker.port) as watcher, Agent(at(broker.port)) as agent:
        agent.session()
        watcher.wait_for(presence(True), "birth")
        watcher.publish(PRESENCE, encode(WILL), retain=True)
        watcher.wait_for(presence(False), "stale will")
        watcher.wait_for(presence(True), "answer")
        assert not watcher.drain(1.3)


def test_wrong_broker_password_is_reported_once_with_hints(tmp_path: Path) -> None:
    password_file = tmp_path / "password"
    password_file.write_text("wrong\n")
    with (
        Mosquitto(users={"pi": "right", "watcher": "w"}) as guarded,
        Mosquitto() as open_broker,
        Agent(
            at(guarded.port), at(open_broker.port), username="pi", password_file=str(password_file), start=True
        ) as agent,
    ):
        assert agent.session().index == 1
        told = agent.refusals.get_nowait()
        assert agent.refusals.empty()
        for word in (f"127.0.0.1:{guarded.port}", "'pi'", str(password_file), "Not authorized"):
            assert word in told


def test_uplink_keeps_retrying_and_connects_once_password_is_fixed(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(brokers, "REFUSED_FIRST_S", 0.4)
    password_file = tmp_path / "password"
    with (
        Mosquitto(users={"pi": "right"}) as broker,
        Agent(at(broker.port), username="pi", password_file=str(password_file)) as agent,
    ):
        agent.publish(event(1))
        time.sleep(0.3)
        assert agent.sessions.empty()
        password_file.write_text("right\n")
        assert agent.session().index == 0


@pytest.mark.parametrize("protocol", ["5", "3.1.1"])
def test_uplink_delivers_events_over_tls_with_private_ca(protocol: Literal["5", "3.1.1"], tmp_path: Path) -> None:
    made = certificates(tmp_path)
    with (
        Mosquitto(tls=made) as broker,
        Watcher(broker.port, ca=str(made.ca)),
        Agent(at(broker.port, tls=True), protocol=protocol, ca_file=str(made.ca)) as agent,
    ):
        agent.session()
        for seq in range(50):
            agent.publish(event(seq))
        until(lambda: agent.uplink.waiting_events == 0, "no event waits")


def test_events_without_subscribers_are_held_until_a_controller_appears() -> None:
    with Mosquitto() as broker, Agent(at(broker.port)) as agent:
        agent.session()
        for seq in range(20):
            agent.publish(event(seq))
        time.sleep(0.5)
        with Watcher(broker.port) as watcher:
            watcher.publish(topics.controller("lab", "brain"), b"{}")
            assert [seq_of(watcher.wait_for(is_event, f"event {seq}")) for seq in range(20)] == list(range(20))


def test_untrusted_broker_certificate_is_rejected_and_logged(caplog: pytest.LogCaptureFixture, tmp_path: Path) -> None:
    for name in ("ours", "theirs"):
        (tmp_path / name).mkdir()
    ours, theirs = certificates(tmp_path / "ours"), certificates(tmp_path / "theirs")
    with (
        Mosquitto(tls=theirs) as broker,
        Mosquitto() as second,
        Agent(at(broker.port, tls=True), at(second.port), ca_file=str(ours.ca)) as agent,
    ):
        assert agent.session().index == 1
    assert any("TLS failed" in record.getMessage() and "ca_file" in record.getMessage() for record in caplog.records)


def test_callback_exception_is_logged_and_session_continues(caplog: pytest.LogCaptureFixture) -> None:
    def fail(payload: bytes) -> None:
        raise ValueError(f"cannot take {len(payload)} bytes")

    with Mosquitto() as broker, Watcher(broker.port) as watcher, Agent(at(broker.port), on_desired=fail) as agent:
        agent.session()
        for size in (0, 1, 70_000):
            watcher.publish(DESIRED, b"x" * size)
        watcher.publish(topics.controller("lab", "brain"), b"still here")
        assert agent.controllers.get(timeout=PATIENCE_S)[1] == b"still here"
        agent.publish(event(1))
        assert seq_of(watcher.wait_for(is_event, "event")) == 1
    assert any("cannot take 1 bytes" in record.getMessage() for record in caplog.records)


def test_publish_denied_by_acl_is_logged(caplog: pytest.LogCaptureFixture, tmp_path: Path) -> None:
    (tmp_path / "password").write_text("p")
    acl = f"user pi\ntopic readwrite {PRESENCE}\n"
    with (
        Mosquitto(users={"pi": "p"}, acl=acl) as broker,
        Agent(at(broker.port), username="pi", password_file=str(tmp_path / "password")) as agent,
    ):
        agent.session()
        agent.publish(event(1))
        until(lambda: agent.uplink.waiting_events == 0, "no event waits")
    assert any("does not allow user 'pi' to publish" in record.getMessage() for record in caplog.records)


def test_uplink_stops_cleanly_without_a_reachable_broker() -> None:
    with Mosquitto() as closed:
        port = closed.port
    with Agent(at(port)) as agent:
        time.sleep(0.2)
        agent.stop()


def report_topics(agent: Agent, watcher: Watcher) -> list[str]:
    """Publish three compressible reports, assert that each arrives, and return the topics that they used."""
    found = []
    for number in range(3):
        payload = b"report %d" % number
        agent.call(lambda payload=payload: agent.uplink.publish_report(payload, compress=True))
        seen = watcher.wait_for(lambda seen: seen.topic in (REPORT, COMPRESSED) and bool(seen.payload), "a report")
        assert (seen.payload if seen.topic == REPORT else compression.expand(seen.payload)) == payload
        found.append(seen.topic)
        # Once this event is acknowledged, the broker has also responded to all earlier messages.
        agent.publish(event(number + 1))
        watcher.wait_for(is_event, "the event")
        until(lambda: not agent.uplink.waiting_events, "the broker has confirmed it")
    return found


@pytest.mark.parametrize(
    ("protocol", "allowed", "later"), [("5", True, COMPRESSED), ("5", False, REPORT), ("3.1.1", True, REPORT)]
)
def test_reports_are_compressed_only_after_broker_accepts_the_topic(protocol, allowed, later) -> None:
    written = (REPORT, EVENT, PRESENCE, *[COMPRESSED] * allowed)
    acl = "topic read #\n" + "".join(f"topic write {topic}\n" for topic in written)
    with (
        Mosquitto(acl=acl) as broker,
        Watcher(broker.port) as watcher,
        Agent(at(broker.port), protocol=protocol) as agent,
    ):
        agent.session()
        assert report_topics(agent, watcher) == [REPORT, later, later]


def test_compression_stays_off_if_its_probe_ended_the_session() -> None:
    with Mosquitto() as broker, Agent(at(broker.port)) as agent:
        agent.session()
        broker.freeze()
        agent.call(lambda: agent.uplink.publish_report(b"a report", compress=True))
        until(lambda: not agent.uplink._reports, "the question is on its way")
        broker.kill()
        broker.start()
        agent.session()
        with Watcher(broker.port) as watcher:
            assert report_topics(agent, watcher) == [REPORT] * 3


@pytest.mark.parametrize(("host", "family"), [("127.0.0.1", socket.AF_INET), ("::1", socket.AF_INET6)])
def test_broker_connection_limits_tcp_segment_size_for_small_mtus(host: str, family: socket.AddressFamily) -> None:
    with (
        socket.create_server((host, 0), family=family) as server,
        Agent(config.Broker(host=host, port=server.getsockname()[1])),
    ):
        server.settimeout(PATIENCE_S)
        with server.accept()[0] as connection:
            assert connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG) <= 1220
