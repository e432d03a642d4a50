"""Tests when the root program restarts tailscaled. systemd is a model here; tests/ansible uses the real one."""

from __future__ import annotations

import base64
import json
import os
import socket
import socketserver
import struct
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from ipaddress import ip_address

import pytest

from contract.fake_tailscaled import PEER, FakeTailscaled
from vagus_agent.repair import program
from vagus_agent.repair.request import RepairRequest
from vagus_agent.repair.root import line, traffic, unit
from vagus_agent.repair.root.attempts_file import AttemptsFile
from vagus_agent.repair.root.errors import CannotCheck
from vagus_protocol.messages import RestartOutcome

RESTART = "try-restart --no-block --job-mode=fail"
KILL = "kill --signal=SIGKILL --kill-who=main"
_sample = traffic.sample


class StuckNode:
    """A node that allows restarts, and whose tailscaled carries no traffic.

    `commands` lists what systemd was told to change. The process is replaced after the command `ends_with`.
    `meanwhile` runs in the middle of the program's checks.
    """

    def __init__(self, tailscaled: FakeTailscaled, pid: int) -> None:
        self.tailscaled, self.folder = tailscaled, tailscaled.folder
        self.unit = {"LoadState": "loaded", "ActiveState": "active", "MainPID": str(pid)}
        self.commands: list[str] = []
        self.ends_with, self.now, self.key_requests = "try-restart", 0.0, 0
        self.key = {"publicKey": "mkey:00"}
        self.meanwhile: Callable[[], object] = lambda: None
        self.attempts = AttemptsFile(self.folder)
        (self.folder / "repair-tailscale").touch()
        self.save_login()
        tailscaled.serve(socketserver.TCPServer, ("127.0.0.1", 8080), self._send_key)

    def _send_key(self, _resource: str) -> object:
        self.key_requests += 1
        self.meanwhile()
        return self.key

    def save_login(self, **changes: object) -> None:
        prefs = {"WantRunning": True, "LoggedOut": False, "ControlURL": "http://127.0.0.1:8080", "RunSSH": False}
        entries = {"_machinekey": "key", "_current-profile": "p", "p": json.dumps(prefs | changes)}
        encoded = {key: base64.b64encode(value.encode()).decode() for key, value in entries.items()}
        (self.folder / "tailscaled.state").write_text(json.dumps(encoded))

    def systemctl(self, verb: str, *options: str) -> str:
        if verb == "show":
            names = options[0].removeprefix("--property=").split(",")
            return "".join(f"{name}={self.unit.get(name, '')}\n" for name in names)
        assert self.attempts.read().left < 2, "the attempt must be on disk before the restart"
        self.commands.append(" ".join((verb, *options)))
        if self.ends_with == "error":
            raise CannotCheck("systemctl failed")
        if verb == self.ends_with:
            self.unit["MainPID"] = str(os.getpid())
        if verb == "start":
            self.unit["ActiveState"] = "active"
        return ""

    def monotonic(self) -> float:
        return self.now

    def sleep(self, seconds: float) -> None:
        self.now += seconds

    def ask(self, request: RepairRequest = RepairRequest.RESTART) -> RestartOutcome | None:
        return program.answer(request, self.tailscaled.settings, self.attempts).outcome


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> Iterator[StuckNode]:
    with FakeTailscaled() as tailscaled:
        # The program finds the state file through the command line of the unit's process.
        command = [
            "tailscaled",
            "-c",
            "echo; read end",
            f"--socket={tailscaled.socket}",
            f"--statedir={tailscaled.folder}",
        ]
        with subprocess.Popen(command, executable="sh", stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
            process.stdout.readline()
            node = StuckNode(tailscaled, process.pid)
            monkeypatch.setattr(unit, "_systemctl", node.systemctl)
            monkeypatch.setattr(unit, "time", node)
            monkeypatch.setattr(traffic, "sample", partial(_sample, seconds=0.02))
            yield node


@pytest.mark.parametrize("answers", [True, False], ids=["no peers", "silent"])
def test_stuck_tailscaled_is_restarted_once_and_only_on_request(node: StuckNode, answers: bool) -> None:
    if not answers:
        node.tailscaled.answers.clear()
    assert (node.ask(RepairRequest.STATUS), node.key_requests) == (None, 0)
    assert (node.ask(RepairRequest.CHECK), node.commands, node.attempts.read().left) == (None, [], 2)
    assert [node.ask(), node.ask()] == [RestartOutcome.RESTARTED, RestartOutcome.LIMIT_REACHED]
    assert (node.commands, node.ask(RepairRequest.STATUS)) == ([RESTART], None)


START = ["reset-failed", "start --no-block --job-mode=fail"]


def crash(node: StuckNode, **properties: str) -> None:
    """Leave the unit as systemd does at its start limit. The socket and the routes are gone."""
    command = f"/usr/sbin/tailscaled --statedir={node.folder} --socket={node.tailscaled.socket} $FLAGS"
    node.unit.update(
        ActiveState="failed",
        MainPID="0",
        Result="signal",
        ExecStart=f"{{ path=/usr/sbin/tailscaled ; argv[]={command} ; ignore_errors=no }}",
        ExecMainStartTimestampMonotonic="100",
        ExecMainExitTimestampMonotonic="200",
        ActiveExitTimestampMonotonic="201",
    )
    node.unit.update(properties)
    node.ends_with = "start"
    hang_without_routes(node)


@pytest.mark.parametrize("deactivated", ["201", "50", "0"], ids=["when ready", "while starting", "never ready"])
def test_crashed_tailscaled_is_started_within_the_same_limit(node: StuckNode, deactivated: str) -> None:
    crash(node, ActiveExitTimestampMonotonic=deactivated)
    assert (node.ask(RepairRequest.CHECK), node.commands) == (None, [])
    assert node.ask() is RestartOutcome.RESTARTED
    node.unit.update(ActiveState="failed", MainPID="0")
    assert (node.ask(), node.commands) == (RestartOutcome.LIMIT_REACHED, START)


def use_proxy_file(node: StuckNode) -> None:
    (node.folder / "defaults").write_text('PORT=41641\nHTTPS_PROXY="http://127.0.0.1:3128"\n')
    node.unit["EnvironmentFiles"] = f"{node.folder}/defaults (ignore_errors=no)"


def hang_without_routes(node: StuckNode) -> None:
    node.tailscaled.answers.clear()
    node.tailscaled.node.ip("route flush table 52")


BEFORE = {
    "no permission": (lambda node: (node.folder / "repair-tailscale").unlink(), RestartOutcome.NOT_ALLOWED),
    "settings of another user": (lambda node: os.chown(node.tailscaled.settings, 1, 0), RestartOutcome.UNCHECKED),
    "writable folder": (lambda node: node.folder.chmod(0o770), RestartOutcome.UNCHECKED),
    "invalid settings": (lambda node: node.tailscaled.settings.write_text("["), RestartOutcome.UNCHECKED),
    "no attempts left": (lambda node: (node.folder / "attempts.json").touch(), RestartOutcome.LIMIT_REACHED),
    "stopped unit": (lambda node: node.unit.update(ActiveState="deactivating"), RestartOutcome.UNIT_STOPPED),
    "masked unit": (lambda node: node.unit.update(LoadState="masked"), RestartOutcome.UNIT_STOPPED),
    "killed during a stop": (partial(crash, Result="timeout"), RestartOutcome.UNIT_STOPPED),
    "error during a stop": (partial(crash, ActiveExitTimestampMonotonic="150"), RestartOutcome.UNIT_STOPPED),
    "crashed and disabled": (partial(crash, UnitFileState="disabled"), RestartOutcome.UNIT_STOPPED),
    "crashed and masked": (partial(crash, LoadState="masked"), RestartOutcome.UNIT_STOPPED),
    "crashed while down": (
        lambda node: (crash(node), node.save_login(WantRunning=False)),
        RestartOutcome.SWITCHED_OFF,
    ),
    "crashed and run by hand": (
        lambda node: (crash(node), node.tailscaled.answers.update(status=node.tailscaled.status)),
        RestartOutcome.UNCHECKED,
    ),
    "queued job": (lambda node: node.unit.update(Job="71"), RestartOutcome.UNIT_STOPPED),
    "tailscale down": (lambda node: node.save_login(WantRunning=False), RestartOutcome.SWITCHED_OFF),
    "logout": (lambda node: node.save_login(LoggedOut=True), RestartOutcome.LOGGED_OUT),
    "expired key": (
        lambda node: node.tailscaled.status.update(Self={"KeyExpiry": "2001-01-01T00:00:00Z"}),
        RestartOutcome.LOGGED_OUT,
    ),
    "hung while disconnected": (hang_without_routes, RestartOutcome.UNCHECKED),
    "proxy": (lambda node: node.unit.update(Environment="A=b https_proxy=127.0.0.1"), RestartOutcome.UNCHECKED),
    "proxy in a file": (use_proxy_file, RestartOutcome.UNCHECKED),
}


@pytest.mark.parametrize(("change", "outcome"), BEFORE.values(), ids=BEFORE)
def test_restart_is_refused_without_contacting_the_coordination_server(node: StuckNode, change, outcome) -> None:
    change(node)
    assert (node.ask(), node.commands, node.key_requests) == (outcome, [], 0)


MEANWHILE = {
    "tailscale down": BEFORE["tailscale down"],
    "stopped unit": BEFORE["stopped unit"],
    "restart by the owner": (lambda node: node.unit.update(MainPID=str(os.getpid())), RestartOutcome.UNCHECKED),
    "another request": (lambda node: node.attempts.spend(), RestartOutcome.LIMIT_REACHED),
    "captive portal": (lambda node: node.key.clear(), RestartOutcome.LINE_DOWN),
    "traffic inside tailscaled": (
        lambda node: node.tailscaled.status.update(Peer={"laptop": {"RxBytes": 90}}),
        RestartOutcome.CARRIES_TRAFFIC,
    ),
}


@pytest.mark.parametrize(("change", "outcome"), MEANWHILE.values(), ids=MEANWHILE)
def test_change_during_the_checks_prevents_the_restart(node: StuckNode, change, outcome) -> None:
    node.meanwhile = partial(change, node)
    assert (node.ask(), node.commands) == (outcome, [])


def test_idle_tailscaled_that_has_just_recovered_is_left_alone(
    node: StuckNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(traffic, "sample", _sample)
    node.meanwhile = lambda: node.tailscaled.tailnet.ip(f"address add {PEER} dev far")
    assert (node.ask(), node.commands, node.attempts.read().left) == (RestartOutcome.CARRIES_TRAFFIC, [], 2)


@pytest.mark.parametrize("dependency", ["RequiredBy", "RequisiteOf", "BoundBy"])
def test_restart_leaves_the_units_that_need_tailscaled_running(node: StuckNode, dependency: str) -> None:
    node.unit[dependency] = "k3s.service"
    assert node.ask() is RestartOutcome.RESTARTED
    assert node.commands == ["try-restart --no-block --job-mode=ignore-requirements"]


def test_process_that_does_not_exit_is_killed_after_ten_seconds(node: StuckNode) -> None:
    node.ends_with = "kill"
    assert (node.ask(), node.commands, int(node.now)) == (RestartOutcome.RESTARTED, [RESTART, KILL], 10)


def test_new_process_that_starts_slowly_is_not_killed(node: StuckNode) -> None:
    node.attempts.spend()
    node.unit["ActiveState"] = "activating"
    assert unit.restart(int(node.unit["MainPID"]))
    assert node.commands == [RESTART]


@pytest.mark.parametrize(("ends_with", "commands"), [("error", [RESTART]), ("nothing", [RESTART, KILL])])
def test_failed_restart_is_reported_and_counts(node: StuckNode, ends_with: str, commands: list[str]) -> None:
    node.ends_with = ends_with
    assert (node.ask(), node.commands, node.attempts.read().left) == (RestartOutcome.FAILED, commands, 1)


@pytest.mark.parametrize("sent", [b"", b"restart k3s", b"\xff", b"check\n", b"restart\n"])
def test_only_the_exact_request_restarts(node: StuckNode, sent: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    agent, root = socket.socketpair()
    with agent, root, monkeypatch.context() as patch:
        agent.sendall(sent)
        agent.shutdown(socket.SHUT_WR)
        patch.setattr("sys.stdin", root)
        patch.setattr("sys.stdout", root)
        assert program.main([str(node.tailscaled.settings), str(node.folder)]) == 0
        outcome = json.loads(agent.recv(4096)).get("outcome")
    assert outcome == {b"check\n": None, b"restart\n": RestartOutcome.RESTARTED}.get(sent, RestartOutcome.UNCHECKED)
    assert node.commands == [RESTART] * (sent == b"restart\n")


def test_coordination_server_is_found_while_magicdns_is_dead(node: StuckNode, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_arguments: object, **_options: object) -> None:
        raise socket.gaierror

    def answer_both_queries() -> None:
        alias = b"\xc0\x0c" + struct.pack("!2HIH", 5, 1, 60, 4) + b"\x02lb\0"
        address = b"\x02lb\0" + struct.pack("!2HIH", 1, 1, 60, 4) + socket.inet_aton("127.0.0.1")
        for _ in range(2):
            query, client = server.recvfrom(512)
            server.sendto(query[:2] + struct.pack("!5H", 0x8180, 1, 2, 0, 0) + query[12:] + alias + address, client)

    node.save_login(ControlURL="http://headscale.test:8080")
    monkeypatch.setattr(socket, "getaddrinfo", fail)
    monkeypatch.setattr(line, "name_servers", lambda _: [ip_address("127.0.0.1")])
    assert node.ask() is RestartOutcome.LINE_DOWN
    with socket.socket(type=socket.SOCK_DGRAM) as server, ThreadPoolExecutor() as pool:
        server.bind(("127.0.0.1", 53))
        server.settimeout(60)
        pool.submit(answer_both_queries)
        assert node.ask() is RestartOutcome.RESTARTED


def test_tailscaled_without_its_address_is_restarted_although_it_carries_traffic(node: StuckNode, monkeypatch) -> None:
    node.tailscaled.list_devices()
    peer = node.tailscaled.status["Peer"]["key"]
    node.meanwhile = lambda: peer.update(RxBytes=node.key_requests)
    assert node.ask() is RestartOutcome.CARRIES_TRAFFIC
    node.tailscaled.node.ip("address flush dev tailscale0")
    node.save_login(RunSSH=True)
    with monkeypatch.context() as patch:
        patch.setattr(node, "key", {})
        assert node.ask() is RestartOutcome.LINE_DOWN
    with monkeypatch.context() as patch:
        # This process has a child, as tailscaled has during an SSH session.
        patch.setattr(unit, "has_children", lambda _, check=unit.has_children: check(os.getpid()))
        assert node.ask() is RestartOutcome.CARRIES_TRAFFIC
    assert (node.ask(), node.commands) == (RestartOutcome.RESTARTED, [RESTART])
