"""Tests that bad input and disk failures are reported and do not prevent failover.

The input is malformed, forged, replayed, oversized or from unknown nodes. The disks are full or hang.
"""

from __future__ import annotations

import json
import random
import sys
import time
from collections.abc import Callable
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import msgspec

from support import wording
from vagus_lab.fleet import (
    REPORT_S,
    HistorySince,
    LabMqttClient,
    assert_holds,
    both_ends_use,
    desired_topic,
    fleet,
    kernel_uses,
    node,
    open_desired,
    pair_name,
    pairs,
    restart_agents,
    retained,
    rogue_desired,
    routing_table,
    until,
    until_healthy,
    until_settled,
)
from vagus_lab.harness import Lab, LabHost
from vagus_lab.harness.hosts import HERE
from vagus_lab.harness.services import FLEET
from vagus_protocol import topics
from vagus_protocol.codec import MAX_PAYLOAD, Rejected, decode, encode
from vagus_protocol.messages import (
    Assignment,
    ControllerPresence,
    Event,
    Observed,
    ObservedState,
    Payload,
    Presence,
    Report,
)
from vagus_protocol.signing import node_key, seal

PAIR = ("pi1", "pi2")
KINDS: dict[topics.NodeLeaf, type[Payload]] = {
    "presence": Presence,
    "report": Report,
    "event": Event,
    "observed": Observed,
}
# Maximum number of distinct warnings about one sender per minute.
MAX_WARNINGS = 10


class StabilityCheck:
    """Checks that no daemon has exited or logged an exception, and that no traffic has moved to another path."""

    def __init__(self, lab: Lab) -> None:
        self._lab = lab
        self._since = HistorySince(lab)
        self._daemons = [lab.process(host.name, "agent") for host in lab.hosts.values()]
        self._daemons.append(lab.process("vps", "controller"))
        self._logs = {process.log: process.log.stat().st_size for process in self._daemons}
        self._tables = {name: routing_table(lab, name) for name in lab.hosts}
        self._assigned = [entry["assigned"] for entry in fleet(lab)["pairs"]]

    def check(self) -> None:
        for process in self._daemons:
            assert process.alive, f"{process.name} ended with {process.returncode}:\n{process.tail()}"
        for log, size in self._logs.items():
            new_text = log.read_bytes()[size:].decode(errors="replace")
            for marker in ("Traceback", "mqtt: failed to process a message", "mqtt: unexpected", " failed: "):
                lines = [line for line in new_text.splitlines() if marker in line]
                assert not lines, f"{log.parent.name}/{log.name}: an exception escaped: {lines[:3]}"
        assert {name: routing_table(self._lab, name) for name in self._lab.hosts} == self._tables
        assert [entry["assigned"] for entry in fleet(self._lab)["pairs"]] == self._assigned
        assert not self._since.moves()


# --- Malformed messages ----------------------------------------------------------------------------------------------


def samples(lab: Lab) -> dict[topics.NodeLeaf, bytes]:
    """Return a valid payload for each of pi1's topics."""
    with LabMqttClient(lab, "controller", f"{topics.ROOT}/{FLEET}/nodes/pi1/+") as client:

        def latest_payloads() -> dict[topics.NodeLeaf, bytes]:
            payloads: dict[topics.NodeLeaf, bytes] = {}
            for message in client.received:
                topic = topics.parse(message.topic)
                assert isinstance(topic, topics.NodeTopic)
                payloads[topic.leaf] = message.payload
            return payloads

        until(
            lambda: {"presence", "report", "observed", "desired"} <= latest_payloads().keys(),
            "a real payload on each topic",
        )
        payloads = latest_payloads()
    payloads["event"] = encode(Event(v=1, node="pi1", session="x", seq=1, kind="agent", text="hello"))  # type: ignore[arg-type]
    return payloads


def mutate(rng: random.Random, payload: bytes) -> bytes:
    """Return a randomly corrupted variant of `payload`, or random garbage."""
    kind = rng.randrange(7)
    if kind == 0:
        return rng.randbytes(rng.randrange(1, 400))
    if kind == 1:
        return payload[: rng.randrange(len(payload))]
    if kind == 2:
        corrupted = bytearray(payload)
        for _ in range(rng.randrange(1, 8)):
            corrupted[rng.randrange(len(corrupted))] = rng.randrange(256)
        return bytes(corrupted)
    if kind == 3:
        return b'{"v":1,"node":"pi1","x":' + b'[{"y":' * rng.randrange(1, 5000)
    if kind == 4:
        return b'{"v":1,"node":"pi1","session":"\\ud800","x":"' + b"\xf0\x28\x8c\x28" * 3 + b'"}'
    message = json.loads(payload)
    _corrupt(rng, message)
    return json.dumps(message).encode()


def _corrupt(rng: random.Random, message: Any) -> None:
    """Replace a random value in nested JSON with a nonsensical one."""
    nonsense: list[Any] = [None, -1, 2**63, 1e308, True, "", "x" * 2000, [], {}, [[[]]], {"v": {}}, "2", "\ud800", 0.5]
    keys = list(message) if isinstance(message, dict) else list(range(len(message)))
    if not keys:
        return
    key = rng.choice(keys)
    if isinstance(message[key], dict | list) and message[key] and rng.random() < 0.7:
        _corrupt(rng, message[key])
    else:
        message[key] = rng.choice(nonsense)


def test_garbage_from_a_node_is_rejected_with_few_warnings(lab: Lab) -> None:
    rng = random.Random(1)
    valid = samples(lab)
    stability, since = StabilityCheck(lab), HistorySince(lab)
    with LabMqttClient(lab, "pi1") as client:
        for leaf, kind in KINDS.items():
            garbage = [mutate(rng, valid[leaf]) for _ in range(150)]
            garbage = [item for item in garbage if item and isinstance(decode(item, kind), Rejected)]
            assert len(garbage) > 80
            garbage += [b"x" * (MAX_PAYLOAD + 1), valid[leaf] + b" " * 2 * MAX_PAYLOAD, b"[" * 60_000]
            garbage.append(valid[leaf].replace(b'"pi1"', b'"pi2"', 1))
            for item in garbage:
                # Publish without the retain flag, or the next controller would receive the garbage instead of the
                # agent's real message.
                client.publish(topics.node(FLEET, "pi1", leaf), item)
    until(lambda: since.events("refused", subject="pi1"), "the payload is reported as refused")
    stability.check()
    warnings = since.events("refused", subject="pi1")
    assert len(warnings) <= MAX_WARNINGS, [item["text"] for item in warnings]
    assert all("was rejected" in item["text"] for item in warnings)
    until_healthy(lab)


def test_garbage_sent_to_agents_is_rejected_with_few_warnings(lab: Lab) -> None:
    rng = random.Random(2)
    valid = retained(lab, "desired")["pi2"]
    presence = encode(ControllerPresence(v=1, controller="x", session="s", online=True))
    stability, since = StabilityCheck(lab), HistorySince(lab)
    before = node(lab, "pi2")
    with LabMqttClient(lab) as client:
        for _ in range(200):
            client.publish(desired_topic("pi2"), mutate(rng, valid) or b"x")
            client.publish(topics.controller(FLEET, "stranger"), mutate(rng, presence) or b"x")
        for big in (b"x" * (MAX_PAYLOAD + 1), b"[" * 60_000, b'{"v":1,"sig":"","body":' + b"[" * 60_000):
            client.publish(desired_topic("pi2"), big)
    until(lambda: since.events("refused", "desired refused", "pi2"), "the agent reports the refusal")
    time.sleep(1)
    stability.check()
    warnings = [entry["text"] for entry in since.events("refused") if entry["source"] == "pi2"]
    for about in ("desired refused", "controllers/stranger"):
        assert 0 < len([text for text in warnings if about in text]) <= MAX_WARNINGS, warnings
    assert node(lab, "pi2")["generation"] == before["generation"]
    until_healthy(lab)


def test_fleet_recovers_from_messages_with_nonsensical_values(lab: Lab) -> None:
    """The controller trusts a node's reports about itself, so nonsense affects that node until its next messages."""
    rng = random.Random(3)
    valid = samples(lab)
    stability = StabilityCheck(lab)
    with LabMqttClient(lab, "pi1") as client:
        for _ in range(60):
            for leaf in KINDS:
                message = json.loads(valid[leaf])
                _corrupt(rng, message)
                # Publish the corrupted message without the retain flag, as a malfunctioning agent would.
                client.publish(topics.node(FLEET, "pi1", leaf), json.dumps(message).encode())
    for process in (lab.process("vps", "controller"), *(lab.process(name, "agent") for name in lab.hosts)):
        assert process.alive, process.tail()
    # A corrupted message may contain a made-up session ID, which looks like a restart of the agent. The controller
    # accepts the real session ID again only after five report intervals without a message from the made-up session.
    time.sleep(6 * REPORT_S)
    # An agent sends its presence and its paths only when they change or it reconnects, so a false message that is
    # well-formed counts until then. Repeat the agent's own messages, as a reconnect would.
    with LabMqttClient(lab, "pi1") as client:
        for leaf in ("presence", "observed"):
            client.publish(topics.node(FLEET, "pi1", leaf), retained(lab, leaf)["pi1"])
    until_healthy(lab)
    stability.check()


_STORM = """
import random, socket, sys, time
from vagus_protocol.probe import Kind, Packet, name_hash, pack
chance = random.Random(4)
target, source = sys.argv[1], sys.argv[2]
sock = socket.socket(socket.AF_INET6 if ":" in target else socket.AF_INET, socket.SOCK_DGRAM)
sock.bind((source, 0))
forged = Packet(Kind.PROBE, name_hash("pi2"), name_hash("pi1"), 1, 2, 3, 0, 0, 200, ())
for number in range(1500):
    data = pack(forged, chance.randbytes(32))
    if number % 3 == 0:
        data = chance.randbytes(chance.randrange(1, 1200))
    elif number % 3 == 1:
        data = data[: chance.randrange(len(data))]
    sock.sendto(data, (target, 5180))
    time.sleep(0.0005)
"""


def test_garbage_on_the_probe_port_is_reported_once(lab: Lab) -> None:
    stability, since = StabilityCheck(lab), HistorySince(lab)
    for target, source in ((lab["pi1"].service, lab["pi2"].service), (lab["pi1"].service6, lab["pi2"].service6)):
        lab["pi2"].run([sys.executable, "-c", _STORM, target, source])
    until(lambda: since.events("refused", "on the probe port", "pi1"), "the agent reports the forged probes")
    stability.check()
    assert len(since.events("refused", "on the probe port")) == 1
    # On a busy machine a link may briefly become suspect, but it must never be reported as down.
    assert not since.downs(), "a link was reported as down"


# --- Authenticity of commands ----------------------------------------------------------------------------------------


def assert_refused(lab: Lab, payload: bytes, text: str) -> None:
    """Publish path assignments to pi1, and assert that they are refused with `text` and change nothing."""
    stability, since = StabilityCheck(lab), HistorySince(lab)
    before = node(lab, "pi1")
    with LabMqttClient(lab) as client:
        client.publish(desired_topic("pi1"), payload, retain=True)
    until(
        lambda: [entry for entry in since.events("refused", text) if entry["source"] == "pi1"],
        lambda: f"{text!r} is reported: {since.events('refused')}",
    )
    assert_holds(lambda: kernel_uses(lab, "pi1", "pi2", "overlay"), 1.0, "the agent applied the refused message")
    stability.check()
    after = node(lab, "pi1")
    # The refused message must not make the controller issue a new decision. Decisions are numbered by epoch (the
    # leader's term) and generation (a counter). There is one exception: the leader starts a new epoch when another
    # controller seems to use the same epoch.
    assert after["epoch"] > before["epoch"] or after["generation"] == before["generation"]


def term_of(lab: Lab) -> tuple[int, int]:
    desired = open_desired(lab, "pi1", retained(lab, "desired")["pi1"])
    return desired.epoch, desired.generation


def test_agent_refuses_a_replayed_decision_and_the_controller_sends_the_current_one_again(lab: Lab) -> None:
    name = pair_name(*PAIR)
    old = retained(lab, "desired")["pi1"]
    lab.api("/api/v1/switchover", method="POST", body={"pair": name, "path": "backup", "reason": "for an old one"})
    until_settled(lab, "backup", [PAIR])
    on_backup = retained(lab, "desired")["pi1"]
    until(lambda: _try_failback(lab), "the overlay is proven")
    until_settled(lab, "overlay", [PAIR])
    current = retained(lab, "desired")["pi1"]
    assert len({old, on_backup, current}) == 3
    assert_refused(lab, on_backup, "a replay")
    until(lambda: retained(lab, "desired")["pi1"] == current, "the newest Desired message is retained again")
    until(lambda: observed(lab)["state"] == "applied", "the refusal is cleared")


def _try_failback(lab: Lab) -> bool:
    try:
        lab.api("/api/v1/failback", method="POST", body={"pair": pair_name(*PAIR)})
    except HTTPError as error:
        error.close()
        return False
    return True


def observed(lab: Lab) -> Any:
    return json.loads(retained(lab, "observed")["pi1"])


def desired_from_leader(lab: Lab, ahead: int, assignments: dict[str, str]) -> bytes:
    """Return a validly signed message that assigns paths to pi1.

    Its sequence number (the generation) is that of the leader's latest message plus `ahead`.
    """
    current = open_desired(lab, "pi1", retained(lab, "desired")["pi1"])
    entries = {peer: Assignment(path=path, reason="madness") for peer, path in assignments.items()}
    forged = msgspec.structs.replace(current, generation=current.generation + ahead, assignments=entries)
    return seal(forged, node_key(lab.fleet_key, "pi1"))


def test_agent_refuses_path_assignments_that_are_forged_or_name_an_unknown_peer_or_path(lab: Lab) -> None:
    epoch, generation = term_of(lab)
    later = (epoch, generation + 1000)
    assert_refused(lab, rogue_desired(lab, "pi1", later, {"pi2": "backup"}, key=b"m" * 32), "signature does not match")
    # This message is signed for another node, so it would cause the same warning as the forged message above. The agent
    # does not repeat a warning within a minute, so check only that nothing changes.
    with LabMqttClient(lab) as client:
        client.publish(desired_topic("pi1"), rogue_desired(lab, "pi2", later, {"pi1": "backup"}))
    unknown_peer, unknown_path = {"nobody": "backup"}, {"pi2": "carrier-pigeon"}
    assert_refused(
        lab, desired_from_leader(lab, 1000, unknown_peer), "peer 'nobody' is not in this node's configuration"
    )
    assert_refused(lab, desired_from_leader(lab, 1000, unknown_path), "path 'carrier-pigeon' to pi2 is not configured")
    with LabMqttClient(lab) as client:
        client.publish(desired_topic("pi1"), b"", retain=True)
    until(lambda: "pi1" in retained(lab, "desired"), "the deleted message is retained again")
    current = open_desired(lab, "pi1", retained(lab, "desired")["pi1"])
    assert {peer: assignment.path for peer, assignment in current.assignments.items()} == {
        "pi2": "overlay",
        "vps": "overlay",
    }


def test_failover_still_works_after_a_node_claims_an_absurdly_high_decision_number(lab: Lab) -> None:
    before = fleet(lab)["epoch"]
    claim = Observed(
        v=1,
        node="pi2",
        session="x",
        epoch=2**63 - 1,
        generation=1,
        state=ObservedState.REFUSED,
        reason="because",
        refused_epoch=before,
        refused_generation=1,
    )
    with LabMqttClient(lab, "pi2") as client:
        client.publish(topics.node(FLEET, "pi2", "observed"), encode(claim))
    time.sleep(1)
    lab.cut("overlay", "vps", "pi1")
    until_settled(lab, "backup", [("pi1", "vps")])
    lab.kill_controller()
    lab.start_controller()
    until_settled(lab, "backup", [("pi1", "vps")])
    assert fleet(lab)["epoch"] < before + 10


# --- Unknown nodes and disk failures ---------------------------------------------------------------------------------


def test_unlisted_node_is_refused_and_reported_once(lab: Lab) -> None:
    lab.kill_controller()
    lab.start_controller(settings={"nodes": ["vps", "pi1"]})
    try:
        until(lambda: all(entry["liveness"]["state"] == "fresh" for entry in fleet(lab)["nodes"]), "both nodes report")
        warnings = until(
            lambda: [entry for entry in _events(lab) if "`nodes`" in entry["text"]], "the unknown node is reported"
        )
        assert {entry["subject"] for entry in warnings} == {"pi2"}
        assert len(warnings) == 1
        assert [entry["name"] for entry in fleet(lab)["nodes"]] == ["pi1", "vps"]
        assert [entry["name"] for entry in fleet(lab)["pairs"]] == ["pi1--vps"]
        assert both_ends_use(lab, "overlay", pairs(lab))
    finally:
        lab.kill_controller()
        lab.start_controller()


def _events(lab: Lab) -> list[Any]:
    """Return the events since the controller last started; the store also holds older ones."""
    started = time.time() - fleet(lab)["uptime_s"] - 0.5
    return [entry for entry in lab.api("/api/v1/events?limit=1000") if entry["at"] >= started]


def _fill_disk(host: LabHost, directory: str) -> None:
    host.run(["sh", "-c", f"cat /dev/zero > {directory}/ballast; true"])


def test_full_controller_disk_is_reported_and_failover_still_works(lab: Lab) -> None:
    host = lab["vps"]
    directory = host.directory / "tiny"
    directory.mkdir()
    host.run(["mount", "-t", "tmpfs", "-o", "size=4m", "tmpfs", str(directory)])
    lab.kill_controller()
    lab.start_controller(settings={"store": {"url": f"sqlite:///{directory}/vagus.db"}})
    try:
        until_healthy(lab)
        _fill_disk(host, str(directory))
        # Check only the log lines written from here on.
        log = lab.process("vps", "controller").log
        size = log.stat().st_size
        lab.cut("overlay")
        until_settled(lab, "backup")
        problems = until(lambda: _problems(lab), "/healthz lists the problem")
        assert any("full" in problem or "space" in problem for problem in problems), problems
        new_text = log.read_text()[size:]
        assert "Traceback" not in new_text
        disk_lines = [line for line in new_text.splitlines() if "disk is full" in line or "No space" in line]
        assert 0 < len(disk_lines) < 10, disk_lines
        until(lambda: _memory_only_events(lab), "the full disk is reported as an event")
        (lab["vps"]).run(["rm", f"{directory}/ballast"])
        lab.restore("overlay")
        until_settled(lab, "overlay")
        until(lambda: not _problems(lab), lambda: f"the problem is cleared: {_problems(lab)}")
        assert len(_memory_only_events(lab)) < 5, "the problem was reported too often"
        until(lambda: lab.api("/api/v1/ledger?limit=10")[0]["action"] == "failback", "the ledger records new entries")
    finally:
        lab.kill_controller()
        lab.start_controller()


def _memory_only_events(lab: Lab) -> list[Any]:
    return [entry for entry in _events(lab) if entry["kind"] == "store" and wording.MEMORY_ONLY in entry["text"]]


def _problems(lab: Lab) -> list[str]:
    request = Request(f"{lab.urls['controller']}/healthz", headers={"Authorization": f"Bearer {lab.token}"})
    try:
        with urlopen(request, timeout=5) as response:
            assert json.loads(response.read())["problems"] == []
            return []
    except HTTPError as error:
        with error:
            return list(json.loads(error.read())["problems"])


def test_full_agent_disk_is_reported_and_failover_still_works(lab: Lab) -> None:
    host = lab["pi1"]
    directory = host.directory / "agent-state"
    lab.process("pi1", "agent").stop()
    host.run(["mount", "-t", "tmpfs", "-o", "size=16k", "tmpfs", str(directory)])
    _fill_disk(host, str(directory))
    since = HistorySince(lab)
    try:
        lab.start_agents("pi1")
        until_healthy(lab)
        lab.cut("overlay", *PAIR)
        until_settled(lab, "backup", [PAIR])
        [event] = until(lambda: since.events("agent", "cannot be written"), "the agent reports the failed write")
        assert "No space left on device" in event["text"]
        assert event["severity"] == "warning"
    finally:
        lab.process("pi1", "agent").stop()
        host.run(["umount", str(directory)])
        lab.restore("overlay")
        lab.start_agents("pi1")


NAS, NAS_GONE = "/run/nas", "/run/nas-gone"


def test_hanging_network_disk_is_reported_and_failover_still_works(lab: Lab) -> None:
    def read(name: str) -> tuple[list[str], list[tuple[str, str]]]:
        system = node(lab, name)["report"]["system"]
        return [disk["mount"] for disk in system["disks"] if disk["mount"] in ("/", NAS)], [
            (entry["what"], entry["cause"]) for entry in system.get("unread", ())
        ]

    for name in PAIR:
        host = lab[name]
        host.run(["mkdir", NAS])
        disk = host.python(HERE / "network_disk.py", NAS, NAS_GONE, name="nas")
        until(lambda disk=disk: "mounted" in disk.tail(), disk.tail)  # type: ignore[misc]
    # On pi2, the disk already hangs when the agent starts.
    lab["pi2"].run(["touch", NAS_GONE])
    try:
        restart_agents(lab, *PAIR, settings={"report": {"mounts": ["/", NAS]}})
        until(lambda: read("pi1") == (["/", NAS], []), lambda: f"both disks are reported: {read('pi1')}")
        lab["pi1"].run(["touch", NAS_GONE])
        for name in PAIR:
            until(
                lambda name=name: read(name) == (["/"], [(NAS, "hangs")]),  # type: ignore[misc]
                lambda name=name: f"the hung disk is omitted and named: {read(name)}",  # type: ignore[misc]
            )
        until_healthy(lab)
        lab.cut("overlay", *PAIR)
        until_settled(lab, "backup", [PAIR])
    finally:
        for name in PAIR:
            lab.process(name, "nas").kill()
            lab[name].run(["umount", "--lazy", NAS])
        restart_agents(lab, *PAIR)


def _wait_for_log(log: Callable[[], str], text: str) -> None:
    until(lambda: text in log(), lambda: f"{text!r} in the log:\n{log()[-2000:]}")


def test_rejected_broker_password_is_reported_and_retried(lab: Lab) -> None:
    agent_password, password = lab["pi1"].directory / "password", lab["vps"].directory / "controller" / "password"
    lab.process("pi1", "agent").kill()
    lab.kill_controller()
    good = {file: file.read_text() for file in (agent_password, password)}
    controller, name = lab["vps"], "controller"
    # Spawn the daemons directly, because `start_agents` and `start_controller` would restore the passwords.
    for file in good:
        file.write_text("wrong\n")
    agent = lab["pi1"].spawn(lab["pi1"].processes["agent"].argv, name="agent")
    controller_process = controller.spawn(controller.processes[name].argv, name=name)
    sizes = {process.log: process.log.stat().st_size for process in (agent, controller_process)}

    def new_log_text(process: Any) -> str:
        return str(process.log.read_text()[sizes[process.log] :])

    for process, user, file in ((agent, "pi1", agent_password), (controller_process, "controller", password)):
        _wait_for_log(lambda process=process: new_log_text(process), f"rejected user '{user}'")  # type: ignore[misc]
        assert str(file) in new_log_text(process)
        assert process.alive
    assert kernel_uses(lab, "pi1", "pi2", "overlay")
    for file, text in good.items():
        file.write_text(text)
    until_healthy(lab)
    for source, user in (("pi1", "pi1"), ("controller", "controller")):
        until(
            lambda source=source, user=user: [  # type: ignore[misc]
                entry
                for entry in _events(lab)
                if entry["source"] == source and f"rejected user '{user}'" in entry["text"]
            ],
            f"the refusal of {user} is an event",
        )
    for process in (agent, controller_process):
        assert process.alive
        assert "Traceback" not in new_log_text(process)
        assert new_log_text(process).count("rejected user") <= 6, "the refusal was reported too often"
