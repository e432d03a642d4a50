"""Helpers that run a whole fleet in a lab and query its controller, kernels and broker."""

from __future__ import annotations

import contextlib
import http.client
import json
import secrets
import threading
import time
import urllib.error
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, NamedTuple

from paho.mqtt.client import Client, MQTTMessage
from paho.mqtt.enums import CallbackAPIVersion

from vagus_lab import polling
from vagus_lab.harness import HostSpec, Lab
from vagus_lab.harness.hosts import PathName
from vagus_lab.harness.services import FLEET, MQTT_PORT, Settings, merge
from vagus_lab.mosquitto import stop_loop
from vagus_lab.polling import DEFAULT_TIMEOUT_S
from vagus_protocol import compression, topics
from vagus_protocol.messages import Assignment, Desired
from vagus_protocol.signing import node_key, open_sealed, seal

VPS = HostSpec("vps", "frankfurt", {"broker", "controller"})
THREE_HOSTS = (VPS, HostSpec("pi1", "tokyo"), HostSpec("pi2", "austin"))
FOUR_HOSTS = (*THREE_HOSTS, HostSpec("pi3", "berlin"))
FOUR_WITH_ETCD = (VPS, *(HostSpec(spec.name, spec.site, {"etcd"}) for spec in FOUR_HOSTS[1:]))

# Copies of two agent defaults, in seconds: the interval between reports, and the time after which an agent considers
# its controller lost. Lab agents run with the default settings, and tests depend on these values.
REPORT_S = 2.0
ORPHANED_AFTER_S = 5.0
# Disable load alerts, because all hosts share one kernel and each sees the whole machine's load.
SHARED_KERNEL: Settings = {"load": {"enter_per_core": 1000.0}}
# Return to the overlay soon after it recovers. Tests inject many faults in a row, so the default flap damping would
# keep a pair on its backup for an hour. The default settings are covered by test_defaults.py.
FAILBACK_HOLD_S = 1.0
CONTROLLER: Settings = {
    **SHARED_KERNEL,
    "failover": {
        "failback_hold_s": FAILBACK_HOLD_S,
        "damping": {"half_life_s": 1.0, "longest_hold_s": FAILBACK_HOLD_S},
    },
}


# Keep polling while the controller is unreachable or refuses a request. Status 500 ends the wait with `ServerError`.
until = partial(polling.until, every_s=0.15, ignoring=(urllib.error.URLError, ConnectionError, TimeoutError))


def start_operation(lab: Lab, resource: str, body: object, *, is_needless: Callable[[], bool] = lambda: False) -> None:
    """POST `body` to /api/v1/`resource`, retrying while the controller refuses the request, unless `is_needless()`.

    Retries are needed on a busy machine. There, a standby path sometimes fails its checks for a moment, and the
    controller then refuses to move traffic to that path.

    If the controller dies before it responds, this function returns normally. The caller can then check whether the
    operation started.
    """
    refusals: list[str] = []

    def is_started() -> bool:
        try:
            lab.api(f"/api/v1/{resource}", method="POST", body=body)
        except urllib.error.HTTPError as error:
            with error:
                refusals.append(str(json.loads(error.read())["detail"]))
            return is_needless()
        except (OSError, http.client.HTTPException):
            return True
        return True

    until(is_started, lambda: f"{resource} begin: {refusals[-1:]}")


def assert_holds(condition: Callable[[], object], seconds: float, message: str) -> None:
    """Assert that `condition` stays true for `seconds`."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        assert condition(), message
        time.sleep(0.2)


@contextlib.contextmanager
def running_fleet(
    specs: Sequence[HostSpec],
    *,
    agent: Settings | None = None,
    controller: Settings | None = None,
    etcd: bool = False,
    cgnat: bool = False,
) -> Iterator[Lab]:
    """Run a lab with broker, agents and controller, and yield it once the fleet is healthy.

    With `cgnat`, applications use the nodes' Tailscale addresses, and Tailscale's firewall rule that drops
    100.64.0.0/10 on other interfaces is disabled.
    """
    with Lab(specs, cgnat=cgnat, agent=agent, controller=merge(CONTROLLER, controller or {})) as lab:
        if cgnat:
            lab.set_cgnat_drop(False)
        lab.start_broker()
        lab.start_agents()
        lab.start_controller()
        if etcd:
            lab.wait_routed()
            lab.start_etcd()
        try:
            until_healthy(lab)
        except AssertionError:
            print(lab.logs())
            raise
        yield lab


# --- Querying the controller -----------------------------------------------------------------------------------------


def fleet(lab: Lab) -> Any:
    return lab.api("/api/v1/fleet")


def node(lab: Lab, name: str) -> Any:
    return next(entry for entry in fleet(lab)["nodes"] if entry["name"] == name)


def pair_name(a: str, b: str) -> str:
    return "--".join(sorted((a, b)))


def pair(lab: Lab, a: str, b: str) -> Any:
    return next(entry for entry in fleet(lab)["pairs"] if entry["name"] == pair_name(a, b))


def verdict(lab: Lab, a: str, b: str, path: PathName) -> Any:
    """Return the controller's verdict (state, severity and reason) on one path of a pair."""
    return next(entry["verdict"] for entry in pair(lab, a, b)["paths"] if entry["path"] == path)


def post_expecting_error(lab: Lab, path: str, body: object) -> tuple[int, str]:
    """POST a request that must fail, and return its status and error detail."""
    try:
        response = lab.api(path, method="POST", body=body)
    except urllib.error.HTTPError as error:
        with error:
            return error.code, str(json.loads(error.read())["detail"])
    raise AssertionError(f"{path} took {body}: {response}")


class HistorySince:
    """Gives access to the controller's events and ledger (its record of decisions) since this object was created."""

    def __init__(self, lab: Lab) -> None:
        self._lab = lab
        self._ids = {resource: self._newest_id(resource) for resource in ("ledger", "events")}

    def _newest_id(self, resource: str) -> int:
        entries = self._lab.api(f"/api/v1/{resource}?limit=1")
        return int(entries[0]["id"]) if entries else 0

    def _entries(self, resource: str) -> list[Any]:
        entries = self._lab.api(f"/api/v1/{resource}?limit=1000")
        return [entry for entry in reversed(entries) if entry["id"] > self._ids[resource]]

    def ledger(self, action: str = "", subject: str = "") -> list[Any]:
        """Return the new ledger entries that match, oldest first."""
        entries = self._entries("ledger")
        return [entry for entry in entries if action in ("", entry["action"]) and subject in ("", entry["subject"])]

    def moves(self, *selected: tuple[str, str]) -> set[tuple[str, str]]:
        """Return (action, pair) for each new ledger entry that moved traffic. `selected` limits this to some pairs."""
        names = {pair_name(*entry) for entry in selected}
        moving = ("failover", "failback", "switchover", "adopt", "revert")
        entries = [entry for entry in self.ledger() if entry["action"] in moving]
        return {(entry["action"], entry["subject"]) for entry in entries if not names or entry["subject"] in names}

    def unexplained_failovers(self) -> set[str]:
        """Return the pairs that failed over although neither end reported the overlay as down.

        A test cannot simply assert that only the pairs that it cut have failed over. On an overloaded machine, the
        tunnel of another pair can stall for so long that a failover is correct.
        """
        failed_over = {subject for action, subject in self.moves() if action == "failover"}
        return {name for name in failed_over if not self.downs(f"{name}/overlay")}

    def downs(self, link: str = "") -> list[Any]:
        """Return the new events in which an agent reports a link as down."""
        return self.events("link", "is down", link)

    def events(self, kind: str = "", text: str = "", subject: str = "") -> list[Any]:
        """Return the new events that match, oldest first."""
        entries = self._entries("events")
        return [
            event
            for event in entries
            if kind in ("", event["kind"]) and text in event["text"] and subject in ("", event["subject"])
        ]


# --- Querying the kernels --------------------------------------------------------------------------------------------


def routes(lab: Lab, host: str, peers: Iterable[str]) -> dict[str, tuple[str, str]]:
    """Return the devices through which `host` routes TCP to each peer, as (IPv4, IPv6). "" means no route."""
    wanted = {peer: (lab[peer].service, lab[peer].service6) for peer in peers}
    batch = "".join(f"route get {address} ipproto tcp\n" for addresses in wanted.values() for address in addresses)
    result = lab[host].run(["ip", "-force", "-json", "-batch", "-"], check=False, input=batch)
    entries = [entry for line in result.stdout.splitlines() if line.strip() for entry in json.loads(line)]
    device = {entry["dst"]: str(entry.get("dev", "")) for entry in entries if entry}
    return {peer: (device.get(ipv4, ""), device.get(ipv6, "")) for peer, (ipv4, ipv6) in wanted.items()}


def route(lab: Lab, host: str, peer: str) -> tuple[str, str]:
    return routes(lab, host, [peer])[peer]


def kernel_uses(lab: Lab, host: str, peer: str, path: PathName) -> bool:
    return route(lab, host, peer) == (lab.interfaces[path],) * 2


def routing_table(lab: Lab, host: str, peer: str = "") -> list[str]:
    """Return the host's rules and the agent's routes as `ip` prints them, or only the routes to `peer`."""
    commands = ("ip rule", "ip -6 rule", "ip route show table 5180", "ip -6 route show table 5180")
    lines = sorted(line.strip() for line in lab[host].run(["sh", "-c", "; ".join(commands)]).stdout.splitlines())
    if not peer:
        return lines
    return [line for line in lines if {lab[peer].service, lab[peer].service6} & set(line.split())]


def agents(lab: Lab) -> list[str]:
    return [host.name for host in lab.hosts.values() if host.agent]


def pairs(lab: Lab) -> list[tuple[str, str]]:
    names = agents(lab)
    return [(a, b) for a in names for b in names if a < b]


def both_ends_use(lab: Lab, path: PathName, selected: Iterable[tuple[str, str]]) -> bool:
    """Return whether the kernels at both ends of every pair use `path`, for IPv4 and IPv6."""
    peers: dict[str, list[str]] = {}
    for a, b in selected:
        peers.setdefault(a, []).append(b)
        peers.setdefault(b, []).append(a)
    return all(
        {*routes(lab, host, host_peers).values()} == {(lab.interfaces[path],) * 2} for host, host_peers in peers.items()
    )


def settled_on(lab: Lab, path: PathName, selected: Iterable[tuple[str, str]] | None = None) -> bool:
    """Return whether the pairs (default: all) have finished moving to `path`, according to controller and kernels."""
    wanted = list(selected if selected is not None else pairs(lab))
    by_name = {entry["name"]: entry for entry in fleet(lab)["pairs"]}
    for a, b in wanted:
        entry = by_name.get(pair_name(a, b))
        if entry is None or entry["observed"] != [path, path] or entry["status"] not in ("settled", "held"):
            return False
    return both_ends_use(lab, path, wanted)


def until_settled(lab: Lab, path: PathName, selected: Iterable[tuple[str, str]] | None = None) -> None:
    wanted = None if selected is None else list(selected)
    until(
        lambda: settled_on(lab, path, wanted),
        lambda: f"{wanted or 'all pairs'} settled on {path}: {describe_state(lab)}",
    )


def until_healthy(lab: Lab) -> None:
    """Wait until every node reports, every path has passed its tests, and all traffic is on the overlay."""

    def is_healthy() -> bool:
        view = fleet(lab)
        ready = [entry["name"] for entry in view["nodes"] if entry["liveness"]["state"] == "fresh"]
        # Do not require the state "up". A busy machine loses a few probes, after which a link is "degraded" for a
        # minute although it is usable ("proven").
        proven = [path["proven"] for entry in view["pairs"] for path in entry["paths"]]
        return (
            view["observer"]["state"] == "connected"
            and set(ready) >= set(agents(lab))
            and len(proven) == 2 * len(pairs(lab))
            and all(proven)
            and settled_on(lab, "overlay")
        )

    until(is_healthy, lambda: f"a healthy fleet: {describe_state(lab)}")


def failback(lab: Lab, a: str, b: str) -> None:
    """Wait until the overlay is usable again, then move the pair back to it as an operator would."""
    name = pair_name(a, b)
    until(
        lambda: next(entry["proven"] for entry in pair(lab, a, b)["paths"] if entry["path"] == "overlay"),
        "overlay proven",
    )

    def has_returned_by_itself() -> bool:
        entry = pair(lab, a, b)
        return bool(entry["assigned"] == "overlay" and entry["origin"] != "operator")

    start_operation(lab, "failback", {"pair": name}, is_needless=has_returned_by_itself)
    until_settled(lab, "overlay", [(a, b)])


def heal(lab: Lab) -> None:
    """Restore both networks, fail back the pairs that an operator moved, and wait until the fleet is healthy."""
    lab.restore("overlay")
    lab.restore("backup")
    for entry in fleet(lab)["pairs"]:
        # The status is "waiting" instead of "held" while the controller has doubts about the pair's paths.
        if entry["origin"] == "operator" and entry["status"] != "moving":
            failback(lab, *entry["nodes"])
    until_healthy(lab)


@contextlib.contextmanager
def healthy_fleet(lab: Lab) -> Iterator[Lab]:
    """Ensure that the fleet is healthy before and after a test, and that no packet left a host unencrypted."""
    until_healthy(lab)
    leaks = lab.leaks()
    yield lab
    heal(lab)
    assert lab.leaks() == leaks, "packets to service addresses left a host unencrypted"


def describe_state(lab: Lab) -> str:
    """Describe the fleet's current state for an assertion message."""
    try:
        view = fleet(lab)
    except OSError as error:
        return f"the controller does not answer: {error}"
    lines = [f"{view['summary']} (observer {view['observer']['state']})"]
    for entry in view["pairs"]:
        a, b = entry["nodes"]
        paths = {path["path"]: (path["verdict"]["state"], path["verdict"]["reason"]) for path in entry["paths"]}
        kernels = route(lab, a, b), route(lab, b, a)
        lines.append(
            f"{entry['name']}: {entry['status']} {entry['assigned']} {entry['observed']} {entry['reason']!r} {kernels}"
        )
        lines.append(f"    {paths}")
        lines += [
            f"    {path['path']} is unproven: {path['unproven']}" for path in entry["paths"] if not path["proven"]
        ]
        if entry["assigned"] != "overlay":
            lines += [f"    {check}" for check in lab.api(f"/api/v1/why/{entry['name']}")["checks"]]
            decisions = [each for each in lab.api("/api/v1/ledger?limit=200") if each["subject"] == entry["name"]]
            lines += [f"    {decision}" for decision in decisions[:3]]
    return "\n".join(lines)


def restart_agents(lab: Lab, *names: str, settings: Settings | None = None) -> None:
    """Stop the agents (default: all) with SIGTERM and start them again, optionally with other settings."""
    names = names or tuple(agents(lab))
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda name: lab.process(name, "agent").stop(), names))
    lab.start_agents(*names, settings=settings)


# --- Querying the broker ---------------------------------------------------------------------------------------------


class ReceivedMessage(NamedTuple):
    topic: str
    payload: bytes
    retained: bool


class LabMqttClient:
    """An external MQTT client of the lab's broker that logs in with `user`'s password.

    A subscription to a `report` topic also receives the compressed reports, decompressed.
    """

    def __init__(self, lab: Lab, user: str = "controller", *subscribe: str) -> None:
        broker = lab.host_with_role("broker")
        if "broker" not in lab.urls:
            lab.urls["broker"] = lab.publish(broker, MQTT_PORT)
        self._port = int(lab.urls["broker"].rpartition(":")[2])
        self._lab = lab
        self._subscribe = subscribe
        self._expands = [each.removesuffix("report") + "compressed" for each in subscribe if each.endswith("/report")]
        self._ready = threading.Event()
        self.received: list[ReceivedMessage] = []
        self.on_received: Callable[[ReceivedMessage], None] = lambda _: None
        self._client = Client(CallbackAPIVersion.VERSION2)
        self._client.max_queued_messages_set(0)
        self._client.username_pw_set(user, lab.passwords[user])
        self._client.on_connect = self._on_connect
        self._client.on_subscribe = lambda *_: self._ready.set()
        self._client.on_message = self._on_message

    def __enter__(self) -> LabMqttClient:
        self._client.connect("127.0.0.1", self._port)
        self._client.loop_start()
        assert self._ready.wait(DEFAULT_TIMEOUT_S), "the broker does not answer"
        return self

    def __exit__(self, *_: object) -> None:
        self._client.disconnect()
        stop_loop(self._client)

    def _on_connect(self, client: Client, *_: object) -> None:
        if self._subscribe:
            client.subscribe([(topic, 1) for topic in {*self._subscribe, *self._expands}])
        else:
            self._ready.set()

    def _on_message(self, _client: Client, _data: object, message: MQTTMessage) -> None:
        source = topics.parse_compressed(message.topic) if self._expands else None
        if source is None or message.topic in self._subscribe:
            self._receive(ReceivedMessage(message.topic, bytes(message.payload), message.retain))
        if source is not None and isinstance(report := compression.expand(message.payload), bytes):
            self._receive(ReceivedMessage(topics.node(*source), report, message.retain))

    def _receive(self, received: ReceivedMessage) -> None:
        self.received.append(received)
        self.on_received(received)

    def publish(self, topic: str, payload: bytes, *, retain: bool = False) -> None:
        """Publish with QoS 1 and wait for the broker's acknowledgement."""
        self._client.publish(topic, payload, qos=1, retain=retain).wait_for_publish(DEFAULT_TIMEOUT_S)


def retained(lab: Lab, leaf: topics.NodeLeaf) -> dict[str, bytes]:
    """Return each node's retained MQTT message, by node name. `leaf` is the last part of the topic."""
    wanted, echo = f"{topics.ROOT}/{FLEET}/nodes/+/{leaf}", f"{topics.ROOT}/{FLEET}/echo/{secrets.token_hex(4)}"
    with LabMqttClient(lab, "controller", wanted, echo) as client:
        # Send a marker message to ourselves. The broker delivers retained messages first, so when the marker arrives,
        # all retained messages have arrived.
        client.publish(echo, b"that is all")
        until(lambda: any(message.topic == echo for message in client.received), "the broker's echo")
        payloads = {}
        for message in client.received:
            topic = topics.parse(message.topic)
            if message.retained and isinstance(topic, topics.NodeTopic):
                payloads[topic.node] = message.payload
        return payloads


def open_desired(lab: Lab, name: str, payload: bytes) -> Desired:
    desired = open_sealed(payload, node_key(lab.fleet_key, name), FLEET, name)
    assert isinstance(desired, Desired), desired
    return desired


def rogue_desired(
    lab: Lab, name: str, term: tuple[int, int], assignments: Mapping[str, str], *, key: bytes | None = None
) -> bytes:
    """Return signed path assignments (a `Desired` message) from a rogue controller named "mallory".

    `key` is the fleet key that signs the message. By default, the lab's real fleet key is used.
    """
    body = Desired(
        v=1,
        fleet=FLEET,
        node=name,
        controller="mallory",
        epoch=term[0],
        generation=term[1],
        assignments={peer: Assignment(path=path, reason="mischief") for peer, path in assignments.items()},
    )
    return seal(body, node_key(key or lab.fleet_key, name))


def desired_topic(name: str) -> str:
    return topics.node(FLEET, name, "desired")
