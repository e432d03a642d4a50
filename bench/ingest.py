"""Measure how many reports per second one controller process can ingest from a real mosquitto.

Three subscribers are measured in turn, each with a fresh mosquitto on which all nodes are marked as online:

- A stock paho client that only counts the reports.
- The controller's MQTT session (`BrokerSession`), which also only counts the reports.
- The full `vagus-controller run`, with decoding, detectors, failover, SQLite and HTTP.

Reports and occasional link events are published as fast as mosquitto accepts them. A special event (a marker) is
published before the first report, and another after the last report. The result is based on the time that the
subscriber takes from one marker to the other. Afterwards, the controller's API must show the last report of every node,
with none lost.

The fleet has five nodes that fail over, each a peer of every other. `bench/fleet-size` measures larger fleets.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import json
import random
import secrets
import subprocess
import sys
import tempfile
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final

import paho.mqtt.client as mqtt
import psutil
from paho.mqtt.enums import CallbackAPIVersion

import table
from mqtt_flood import connect, encode_string, packet
from vagus_controller import config
from vagus_controller.mqtt.client import BrokerSession
from vagus_lab.api_client import call_api
from vagus_lab.mosquitto import Mosquitto
from vagus_lab.ports import free_port
from vagus_protocol import topics
from vagus_protocol.codec import encode
from vagus_protocol.messages import (
    Disk,
    DiskIo,
    Etcd,
    EtcdMember,
    Event,
    EventKind,
    Link,
    LinkState,
    PathOffer,
    PeerOffer,
    Presence,
    Pressure,
    Process,
    Relay,
    Report,
    System,
)

FLEET: Final = "bench"
MARKER: Final = "marker"
INTERVAL_S: Final = 2.0
# Start high enough for all sequence numbers to have the same width, so that a report's length never changes.
FIRST_SEQ: Final = 1_000_000
_SEQ_SLOT: Final = b'"seq":%d' % FIRST_SEQ
_EVENT_SEQ_SLOT: Final = b'"event_seq":%d' % FIRST_SEQ
# The fraction of reports that come with a link event. Each node's events alternate between degraded and up.
EVENT_SHARE: Final = 1 / 500
# A synthetic node has four peers, so a fleet of five has every pair, as setup makes it.
_NODES: Final = 5
_CHUNK: Final = 50
_READY_S: Final = 60.0
_ROWS: Final = ("paho, counts", "session, counts", "controller")


# --- the fleet -----------------------------------------------------------------------------------------------------


class SyntheticNode:
    """A synthetic node with four peers over two paths, which builds its agent's messages. The first three run etcd."""

    def __init__(self, number: int, fleet_size: int, rng: random.Random) -> None:
        self.name = f"node-{number:05}"
        self.session = secrets.token_hex(8)
        self.boot_id = secrets.token_hex(16)
        self.peers = sorted(f"node-{(number + step) % fleet_size:05}" for step in (-2, -1, 1, 2))
        self.is_etcd_member = number < 3
        self.seq = FIRST_SEQ - 1
        self.event_seq = FIRST_SEQ
        self._number = number
        self._rng = rng
        self._topic = encode_string(topics.node(FLEET, self.name, "report"))
        self._healthy_template = self._build_template()
        self._degraded_template: tuple[bytes, bytes, bytes] | None = None

    def presence_packet(self) -> bytes:
        paths = ("overlay", "backup")
        presence = Presence(
            v=1,
            node=self.name,
            session=self.session,
            online=True,
            boot_id=self.boot_id,
            version="0.1.0",
            site=f"site-{self._number % 50}",
            addresses=(f"10.{self._number >> 8}.{self._number & 255}.1/32",),
            paths=tuple(PathOffer(name=path) for path in paths),
            peers=tuple(PeerOffer(name=peer, addresses=("10.9.9.9/32",), paths=paths) for peer in self.peers),
            etcd_member=self.is_etcd_member,
        )
        return packet(0x31, encode_string(topics.node(FLEET, self.name, "presence")) + encode(presence))

    def report(self) -> bytes:
        """Return the node's next report as an MQTT packet."""
        self.seq += 1
        head, middle, tail = self._degraded_template or self._healthy_template
        return b"%b%d%b%d%b" % (head, self.seq, middle, self.event_seq, tail)

    def toggle_link(self) -> bytes:
        """Toggle one overlay link between degraded and up, and return the event as an MQTT packet.

        Later reports show the link's new state.
        """
        peer = self.peers[0]
        state = LinkState.DEGRADED if self._degraded_template is None else LinkState.UP
        self._degraded_template = self._build_template(peer) if self._degraded_template is None else None
        links = (self._link(peer, "overlay", state), self._link(peer, "backup"))
        return self.event(links, f"overlay to {peer} is {state.value}")

    def event(self, links: tuple[Link, ...], message: str) -> bytes:
        self.event_seq += 1
        event = Event(
            v=1,
            node=self.name,
            session=self.session,
            seq=self.event_seq,
            kind=EventKind.LINK,
            text=message,
            peer=links[0].peer,
            path="overlay",
            links=links,
        )
        return packet(0x30, encode_string(topics.node(FLEET, self.name, "event")) + encode(event))

    def _link(self, peer: str, path: str, state: LinkState = LinkState.UP) -> Link:
        roll = self._rng.random
        down = state is LinkState.DOWN
        return Link(
            peer=peer,
            path=path,
            state=state,
            since_s=0.0 if down else round(roll() * 1e5, 3),
            reason="5 of 5 probes lost" if down else "",
            rtt_s=round(0.01 + roll() / 100, 6),
            jitter_s=round(roll() / 1000, 6),
            loss_10s=round(roll() / 100, 3),
            loss_60s=round(roll() / 100, 3),
            proven_s=round(roll() / 5, 3),
            peer_state=LinkState.UP,
            relay=Relay.DIRECT if path == "overlay" else None,
            current=path == "overlay",
        )

    def _build_template(self, degraded_peer: str = "") -> tuple[bytes, bytes, bytes]:
        """Return a report packet in three pieces, between which the caller inserts the two sequence numbers.

        The report shows the overlay path to `degraded_peer` as degraded.
        """
        roll = self._rng.random
        report = Report(
            v=1,
            node=self.name,
            session=self.session,
            seq=FIRST_SEQ,
            event_seq=FIRST_SEQ,
            boot_id=self.boot_id,
            interval_s=INTERVAL_S,
            lag_s=round(roll() / 100, 4),
            system=System(
                cores=4,
                load1=round(roll(), 2),
                load5=round(roll(), 2),
                load15=round(roll(), 2),
                uptime_s=86400.5,
                runnable=self._rng.randrange(1, 4),
                blocked=0,
                cpu_user=0.11,
                cpu_system=0.05,
                cpu_iowait=0.01,
                cpu_steal=0.0,
                cpu_idle=0.83,
                psi_cpu=Pressure(some=0.01),
                psi_io=Pressure(some=0.0, full=0.0),
                psi_memory=Pressure(some=0.0, full=0.0),
                memory_bytes=4 << 30,
                memory_available_bytes=3 << 30,
                disks=(Disk(mount="/", used=0.41, free_bytes=20 << 30),),
                disk_io=(DiskIo(device="mmcblk0", busy=0.02, read_bps=0.0, write_bps=20480.0, await_s=0.004),),
                net_errors=0,
                net_drops=0,
                tcp_retransmits=17,
                temperature_c=48.3,
                processes=(Process(name="tailscaled", count=1, cpu=0.02, rss_bytes=40 << 20),),
            ),
            links=tuple(
                self._link(
                    peer, path, LinkState.DEGRADED if (peer, path) == (degraded_peer, "overlay") else LinkState.UP
                )
                for peer in self.peers
                for path in ("overlay", "backup")
            ),
            etcd=self._etcd() if self.is_etcd_member else None,
            epoch=1,
            generation=1,
            broker="127.0.0.1:1883",
        )
        raw = packet(0x30, self._topic + encode(report))
        digits = len(str(FIRST_SEQ))
        head, seq, rest = raw.partition(_SEQ_SLOT)
        middle, event_seq, tail = rest.partition(_EVENT_SEQ_SLOT)
        return head + seq[:-digits], middle + event_seq[:-digits], tail

    def _etcd(self) -> Etcd:
        members = tuple(EtcdMember(id=f"m{number}", name=f"node-{number:05}") for number in range(3))
        return Etcd(
            answering=True,
            age_s=0.5,
            version="3.4.23",
            member_id=f"m{self._number}",
            leader_id="m0",
            term=7,
            raft_index=123456,
            applied_index=123456,
            db_bytes=20 << 20,
            members=members,
            read_s=0.004,
        )


class Publisher:
    """Publishes the messages of all synthetic nodes over one raw MQTT connection."""

    def __init__(self, port: int, nodes: Sequence[SyntheticNode], rng: random.Random) -> None:
        self.port = port
        self._sock = connect("127.0.0.1", port, "", "")
        self._sock.settimeout(60)
        self._nodes = nodes
        self._rng = rng
        self._next_node = 0
        self._lock = threading.Lock()
        self.sent = 0

    def send(self, data: bytes) -> None:
        with self._lock:
            self._sock.sendall(data)

    def announce(self) -> None:
        self.send(b"".join(node.presence_packet() for node in self._nodes))

    def send_marker(self, name: str) -> None:
        node = self._nodes[0]
        event = Event(v=1, node=node.name, session=node.session, seq=0, kind=EventKind.AGENT, text=name)
        self.send(packet(0x30, encode_string(topics.node(FLEET, event.node, "event")) + encode(event)))

    def flood(self, reports: int, rate: float = 0.0, *, events: bool = True) -> None:
        """Publish `reports` reports, cycling through the nodes, at `rate` per second. A rate of 0 means unlimited."""
        started_at, sent = time.monotonic(), 0
        while sent < reports:
            if rate:
                time.sleep(max(started_at + sent / rate - time.monotonic(), 0))
            chunk = []
            for _ in range(min(_CHUNK, reports - sent)):
                node = self._nodes[self._next_node]
                self._next_node = (self._next_node + 1) % len(self._nodes)
                chunk.append(node.report())
                if events and self._rng.random() < EVENT_SHARE:
                    chunk.append(node.toggle_link())
            self.send(b"".join(chunk))
            sent += min(_CHUNK, reports - sent)
        self.sent += sent

    @contextlib.contextmanager
    def pace(self) -> Iterator[None]:
        """Publish reports at their normal interval while the context is open. Every node sends at least one."""
        stopped = threading.Event()

        def run() -> None:
            while True:
                self.flood(len(self._nodes), len(self._nodes) / INTERVAL_S, events=False)
                if stopped.is_set():
                    return

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        try:
            yield
        finally:
            stopped.set()
            thread.join()

    def close(self) -> None:
        self._sock.close()


# --- subscribers -----------------------------------------------------------------------------------------------------


class CountingSubscriber:
    """A subscriber process that only counts reports, and records when each marker event arrives."""

    def __init__(self, port: int, kind: str) -> None:
        argv = [sys.executable, __file__, "--count", kind, "--port", str(port)]
        self.process = subprocess.Popen(argv, stdout=subprocess.PIPE, text=True)
        # Maps each marker to its arrival time and the number of reports received before it.
        self._marks: dict[str, tuple[float, int]] = {}
        self._changed = threading.Condition()
        threading.Thread(target=self._read, daemon=True).start()
        self.wait_for_marker("ready")

    def _read(self) -> None:
        assert self.process.stdout is not None
        for line in self.process.stdout:
            mark = json.loads(line)
            with self._changed:
                self._marks[mark["marker"]] = (mark["at"], mark["reports"])
                self._changed.notify_all()

    def wait_for_marker(self, name: str) -> float:
        """Wait for the named marker event, and return its arrival time as a Unix timestamp."""
        with self._changed:
            if not self._changed.wait_for(lambda: name in self._marks, timeout=_READY_S):
                raise SystemExit(f"the counting subscriber did not see {name!r} within {_READY_S:.0f} s")
            return self._marks[name][0]

    def check(self, publisher: Publisher) -> None:
        count = max(count for _, count in self._marks.values())
        if count != publisher.sent:
            raise SystemExit(f"{count} of {publisher.sent} reports arrived")

    def stop(self) -> None:
        _terminate(self.process)


def run_counter(port: int, kind: str) -> None:
    """Run the counting subscriber. It prints a JSON line once subscribed, and another at each marker event."""
    reports = 0
    event_leaf, report_leaf = "/event", "/report"

    def on_message(topic: str, payload: bytes) -> None:
        nonlocal reports
        if topic.endswith(report_leaf):
            reports += 1
        elif topic.endswith(event_leaf) and MARKER.encode() in payload:
            print_marker(json.loads(payload)["text"])

    def print_marker(marker: str) -> None:
        print(json.dumps({"marker": marker, "at": time.time(), "reports": reports}), flush=True)

    if kind == "paho":
        client = mqtt.Client(CallbackAPIVersion.VERSION2, protocol=mqtt.MQTTv5)
        client.on_message = lambda _client, _data, message: on_message(message.topic, message.payload)
        client.on_connect = lambda *_: client.subscribe(list(topics.controller_subscriptions(FLEET)))
        client.on_subscribe = lambda *_: print_marker("ready")
        client.connect("127.0.0.1", port)
        client.loop_forever()
    else:
        asyncio.run(_count_by_session(port, on_message, print_marker))


async def _count_by_session(
    port: int, on_message: Callable[[str, bytes], None], print_marker: Callable[[str], None]
) -> None:
    session = BrokerSession(
        config.MqttConfig(brokers=(config.BrokerConfig(host="127.0.0.1", port=port),)),
        client_id="counter",
        subscriptions=topics.controller_subscriptions(FLEET),
        will=(topics.controller(FLEET, "counter"), b"{}"),
        on_message=lambda topic, payload, _retained: on_message(topic, payload),
        on_session=lambda *_: None,
        on_refused=lambda text: print(text, file=sys.stderr),
    )
    session.start()
    await session.barrier()
    print_marker("ready")
    await asyncio.Event().wait()


class ControllerProcess:
    """A real controller in its own process, queried only through its API."""

    def __init__(self, port: int, folder: Path, program: Sequence[str] = ("-m", "vagus_controller")) -> None:
        self._http_port = free_port()
        self._folder = folder
        _write_private(folder / "fleet.key", secrets.token_hex(32))
        self._token = secrets.token_hex(16)
        _write_private(folder / "token", self._token)
        (folder / "controller.toml").write_text(
            f'fleet = "{FLEET}"\nname = "brain"\nfleet_key_file = "{folder}/fleet.key"\nlog_level = "warning"\n'
            f'[http]\nport = {self._http_port}\ntoken_file = "{folder}/token"\n'
            f'[store]\nurl = "sqlite:///{folder}/vagus.db"\n'
            f'[[mqtt.brokers]]\nhost = "127.0.0.1"\nport = {port}\n'
        )
        argv = [sys.executable, *program, "run", "--config", str(folder / "controller.toml")]
        self._log = folder / "log"
        with self._log.open("wb") as log:
            self.process = subprocess.Popen(argv, stderr=log)
        try:
            self.wait_for_event("brain", "is the leader in epoch")
        except BaseException:
            self.stop()
            raise

    def wait_for_marker(self, name: str) -> float:
        return self.wait_for_event("node-00000", name)

    def wait_for_event(self, subject: str, prefix: str) -> float:
        """Wait for an event about `subject` that starts with `prefix`, and return the Unix time of the newest one."""
        deadline = time.monotonic() + _READY_S
        while time.monotonic() < deadline:
            if self.process.poll() is not None:
                raise SystemExit(f"the controller exited:\n{self._log.read_text()}")
            with contextlib.suppress(OSError):
                url = f"http://127.0.0.1:{self._http_port}/api/v1/events?limit=100&subject={subject}"
                for event in call_api(url, self._token):
                    if event["text"].startswith(prefix):
                        return float(event["at"])
            # Poll slowly, because each request costs the controller CPU. The event carries its own timestamp anyway.
            time.sleep(1)
        raise SystemExit(
            f"the controller reported no event {prefix!r} about {subject} within {_READY_S:.0f} s; its log ends:\n"
            + self._log.read_text()[-2000:]
        )

    def wait_until_healthy(self, nodes: int) -> None:
        """Wait until the controller's start-up grace period has ended and it reports every link as up."""
        wanted = {'vagus_controller_state{state="connected"} 1.0'}
        wanted |= {f'vagus_links{{path="{path}",state="up"}} {2.0 * nodes}' for path in ("overlay", "backup")}
        deadline = time.monotonic() + _READY_S
        while not wanted.issubset(metrics := self._get("/metrics").decode().splitlines()):
            if time.monotonic() > deadline:
                links = [line for line in metrics if line.startswith(("vagus_links{", "vagus_controller_state"))]
                raise SystemExit(f"after {_READY_S:.0f} s the controller sees {links}, not {sorted(wanted)}")
            time.sleep(2)

    def check(self, publisher: Publisher) -> None:
        """Check that the controller has the last report that each node sent, and has missed none."""
        nodes = {node["name"]: node for node in json.loads(self._get("/api/v1/nodes"))}
        for node in publisher._nodes:
            view = nodes[node.name]
            if view["report"]["seq"] != node.seq or view["reports_lost"]:
                raise SystemExit(
                    f"{node.name}: report {view['report']['seq']} of {node.seq}, {view['reports_lost']} lost"
                )

    def stop(self) -> None:
        _terminate(self.process)

    def _get(self, path: str) -> bytes:
        request = urllib.request.Request(f"http://127.0.0.1:{self._http_port}{path}")
        request.add_header("Authorization", f"Bearer {self._token}")
        with urllib.request.urlopen(request, timeout=30) as response:
            body: bytes = response.read()
            return body


class DesiredListener:
    """Subscribes to the controller's path assignments (`Desired` messages) and records which nodes have one."""

    def __init__(self, port: int) -> None:
        self._nodes: set[str] = set()
        self._changed = threading.Condition()
        self._client = mqtt.Client(CallbackAPIVersion.VERSION2, protocol=mqtt.MQTTv5)
        ready = threading.Event()
        self._client.on_message = self._on_message
        self._client.on_connect = lambda *_: self._client.subscribe(topics.node(FLEET, "+", "desired"), qos=1)
        self._client.on_subscribe = lambda *_: ready.set()
        self._client.connect("127.0.0.1", port)
        self._client.loop_start()
        if not ready.wait(_READY_S):
            raise SystemExit("the broker does not answer the subscription to desired")

    def _on_message(self, _client: mqtt.Client, _data: Any, message: mqtt.MQTTMessage) -> None:
        topic = topics.parse(message.topic)
        assert isinstance(topic, topics.NodeTopic)
        with self._changed:
            self._nodes.add(topic.node)
            self._changed.notify_all()

    def __len__(self) -> int:
        return len(self._nodes)

    def wait_for_all(self, nodes: int) -> None:
        with self._changed:
            if not self._changed.wait_for(lambda: len(self) >= nodes, timeout=_READY_S):
                raise SystemExit(f"orders for {len(self)} of {nodes} nodes after {_READY_S:.0f} s")

    def stop(self) -> None:
        """Disconnect from the broker. It is safe to call this more than once."""
        self._client.disconnect()
        self._client.loop_stop()


# --- measuring -----------------------------------------------------------------------------------------------------


def measure_flood(row: str, reports: int, seed: int) -> dict[str, float]:
    """Flood one subscriber with reports once, and return reports per second and CPU microseconds per report."""
    rng = random.Random(seed)
    nodes = [SyntheticNode(number, _NODES, rng) for number in range(_NODES)]
    with _environment(row, nodes, rng) as (subscriber, publisher):
        publisher.send_marker(f"{MARKER} begin")
        process = psutil.Process(subscriber.process.pid)
        cpu, sent_before = _cpu_s(process), publisher.sent
        publisher.flood(reports)
        publisher.send_marker(f"{MARKER} end")
        end = subscriber.wait_for_marker(f"{MARKER} end")
        used = _cpu_s(process) - cpu
        seconds = end - subscriber.wait_for_marker(f"{MARKER} begin")
        subscriber.check(publisher)
        sent = publisher.sent - sent_before
        return {"per_s": sent / seconds, "cpu_us": used / sent * 1e6}


@contextlib.contextmanager
def _environment(
    row: str, nodes: Sequence[SyntheticNode], rng: random.Random
) -> Iterator[tuple[CountingSubscriber | ControllerProcess, Publisher]]:
    """Set up a broker on which all nodes are marked as online, and a subscriber that has one report from every node."""
    with contextlib.ExitStack() as stack:
        broker = stack.enter_context(Mosquitto(options=("max_queued_messages 0",)))
        publisher = Publisher(broker.port, nodes, rng)
        stack.callback(publisher.close)
        publisher.announce()
        subscriber: CountingSubscriber | ControllerProcess
        if row == "controller":
            listener = DesiredListener(broker.port)
            stack.callback(listener.stop)
            folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="vagus-ingest-"))
            subscriber = ControllerProcess(broker.port, Path(folder))
            stack.callback(subscriber.stop)
            with publisher.pace():
                listener.wait_for_all(len(nodes))
                subscriber.wait_until_healthy(len(nodes))
            listener.stop()
        else:
            subscriber = CountingSubscriber(broker.port, row.partition(",")[0])
            stack.callback(subscriber.stop)
            publisher.flood(len(nodes), events=False)
        publisher.send_marker(f"{MARKER} warm")
        subscriber.wait_for_marker(f"{MARKER} warm")
        yield subscriber, publisher


def _cpu_s(process: psutil.Process) -> float:
    times = process.cpu_times()
    return float(times.user + times.system)


def _write_private(file: Path, content: str) -> None:
    file.touch(mode=0o600)
    file.write_text(content + "\n")


def _terminate(process: subprocess.Popen[Any]) -> None:
    process.terminate()
    try:
        process.wait(15)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3, help="rounds per row (default 3)")
    parser.add_argument("--reports", type=int, default=60_000, help="reports per round (default 60,000)")
    parser.add_argument("--rows", nargs="+", choices=_ROWS, default=list(_ROWS))
    parser.add_argument("--json", type=Path, metavar="FILE")
    parser.add_argument("--count", choices=("paho", "session"), help=argparse.SUPPRESS)
    parser.add_argument("--port", type=int, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.count:
        run_counter(options.port, options.count)
        return
    seed = random.randrange(2**32)
    samples: dict[str, list[dict[str, float]]] = {row: [] for row in options.rows}
    for number in range(options.rounds):
        for row in options.rows:
            samples[row].append(measure_flood(row, options.reports, seed + number))
            _echo(f"{row}, round {number + 1}: {samples[row][-1]['per_s']:,.0f} reports/s")
    flood = {
        row: {key: table.spread([sample[key] for sample in rounds]) for key in rounds[0]}
        for row, rounds in samples.items()
    }
    figures: dict[str, Any] = {"reports": options.reports, "seed": seed, "flood": flood}
    length = sum(len(SyntheticNode(number, 10, random.Random(seed)).report()) for number in range(10)) / 10
    figures["report_bytes"] = length
    show(figures)
    table.write(options.json, figures)


def show(figures: dict[str, Any]) -> None:
    rows = []
    base = figures["flood"].get("session, counts")
    for name, stats in figures["flood"].items():
        rate, cpu = stats["per_s"], stats["cpu_us"]
        share = f"{rate['median'] / base['per_s']['median']:.0%}" if base else ""
        spread = f"{rate['min']:,.0f} to {rate['max']:,.0f}"
        rows.append([name, f"{rate['median']:,.0f}", spread, share, f"{cpu['median']:.1f}"])
    table.show(
        f"As fast as it goes: reports of {figures['report_bytes']:.0f} bytes, {figures['reports']:,} a round",
        ["", "reports/s", "range", "of session", "CPU µs a report"],
        rows,
    )


def _echo(message: str) -> None:
    print(f"  {message}", file=sys.stderr, flush=True)


if __name__ == "__main__":
    main()
