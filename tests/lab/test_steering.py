"""Tests route steering in a real kernel: live TCP, vanishing interfaces, leaks, crashes, `doctor` and `routes`.

Two veth links, `overlay0` and `backup0`, join two network namespaces. Each namespace has a default route to an ISP,
which must never receive service traffic.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import pickle
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass, replace
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import msgspec
import pytest

from contract.netns import Netns
from support import wording
from vagus_agent.base.kernel.routes import Netlink
from vagus_agent.config import Config, MqttConfig, PathConfig, Peer
from vagus_agent.diagnostics import doctor, routes_command
from vagus_agent.failover.routing.steering import Steering, SteeringOutcome
from vagus_agent.links.move_checks import VerificationResult
from vagus_agent.links.prober import Prober
from vagus_agent.links.udp import ProbeSockets
from vagus_lab.polling import eventually
from vagus_protocol.messages import LinkState

LOG = logging.getLogger("lab")
TIMEOUT_S = 10.0
_MANY = 20
FAMILIES = pytest.mark.parametrize("family", [4, 6], ids=["v4", "v6"])


@dataclass
class SteeringHost:
    """One of the two hosts under test. `number` is 1 or 2."""

    number: int
    netns: Netns
    config: Config

    @property
    def peer(self) -> str:
        return self.config.peers[0].name

    def service(self, family: int) -> str:
        return f"10.99.0.{self.number}" if family == 4 else f"fd99::{self.number}"

    def steering(self) -> Steering:
        return Steering(Netlink(self.config.steering), self.config, LOG)

    def sent(self, device: str) -> int:
        """Return the number of packets sent through `device`."""
        [link] = json.loads(self.netns.ip(f"-j -s link show dev {device}"))
        return int(link["stats64"]["tx"]["packets"])

    def socket(self, family: int, kind: int = socket.SOCK_STREAM) -> socket.socket:
        sock = self.netns.socket(socket.AF_INET if family == 4 else socket.AF_INET6, kind)
        sock.settimeout(TIMEOUT_S)
        sock.bind((self.service(family), 0))
        return sock


def make_config(number: int, keys: Path) -> Config:
    other = 3 - number
    return Config(
        fleet="f",
        node=f"n{number}",
        addresses=(ip_address(f"10.99.0.{number}"), ip_address(f"fd99::{number}")),
        paths=(
            PathConfig(name="overlay", interface="overlay0"),
            PathConfig(name="backup", interface="backup0"),
        ),
        mqtt=MqttConfig(brokers=()),
        keys_file=str(keys),
        peers=(
            Peer(
                name=f"n{other}",
                addresses=(ip_address(f"10.99.0.{other}"), ip_address(f"fd99::{other}")),
                via={
                    # Unlike a tunnel, a veth link needs an IPv6 next hop that answers neighbour discovery.
                    "overlay": (ip_address(f"10.7.0.{other}"), ip_address(f"fd07::{other}")),
                    "backup": (ip_address(f"10.8.0.{other}"), ip_address(f"fd08::{other}")),
                },
            ),
        ),
    )


@pytest.fixture
def hosts(tmp_path: Path) -> Iterator[tuple[SteeringHost, SteeringHost]]:
    keys = tmp_path / "keys.toml"
    keys.write_text(f'node = "{"1" * 64}"\nprobe = "{"2" * 64}"\n')
    keys.chmod(0o600)
    host1, host2 = Netns(), Netns()
    hosts = (SteeringHost(1, host1, make_config(1, keys)), SteeringHost(2, host2, make_config(2, keys)))
    try:
        for end in (host1, host2):
            end.sysctl("net.ipv6.conf.default.accept_dad", 0)  # Skip duplicate address detection, which takes seconds.
        for device in ("overlay0", "backup0"):
            host1.ip(f"link add {device} type veth peer name {device} netns {host2.path}")
        for host in hosts:
            n = host.number
            host.netns.sysctl("net.ipv4.conf.all.rp_filter", 0)
            host.netns.ip(
                f"addr add 10.99.0.{n}/32 dev lo",
                f"addr add fd99::{n}/128 dev lo nodad",
                f"addr add 10.7.0.{n}/24 dev overlay0",
                f"addr add fd07::{n}/64 dev overlay0 nodad",
                f"addr add 10.8.0.{n}/24 dev backup0",
                f"addr add fd08::{n}/64 dev backup0 nodad",
                "link add isp0 type veth peer name isp1",
                "link set isp1 up",
                "link set isp0 up addrgenmode none",
                "addr add 203.0.113.2/24 dev isp0",
                "addr add 2001:db8::2/64 dev isp0 nodad",
                "neigh add 203.0.113.1 dev isp0 lladdr 02:00:00:00:00:01",
                "neigh add 2001:db8::1 dev isp0 lladdr 02:00:00:00:00:01",
                "link set overlay0 up",
                "link set backup0 up",
                "route add default via 203.0.113.1",
                "-6 route add default via 2001:db8::1",
            )
        yield hosts
    finally:
        host1.close()
        host2.close()


def run_with_steering(hosts: tuple[SteeringHost, ...], work: Callable[..., Awaitable[None]]) -> None:
    """Call `work` with one `Steering` per host, each with a netlink socket in that host's namespace."""

    async def inner() -> None:
        steerings = []
        try:
            for host in hosts:
                steering = host.steering()
                with host.netns.inside():
                    await steering.open()
                steerings.append(steering)
            async with asyncio.timeout(30):
                await work(*steerings)
        finally:
            for steering in steerings:
                await steering.close()

    asyncio.run(inner())


def install_routes(hosts: tuple[SteeringHost, ...]) -> None:
    """Install the vagus routes and rules on every host, without starting an agent."""

    async def work(*steerings: Steering) -> None:
        for steering in steerings:
            assert not (await steering.reconcile({}, "start")).failed

    run_with_steering(hosts, work)


class TcpConnection:
    """A TCP connection from one service address to the other."""

    def __init__(self, client: SteeringHost, server: SteeringHost, family: int) -> None:
        with server.socket(family) as listener:
            listener.listen()
            self._client = client.socket(family)
            self._client.connect((server.service(family), listener.getsockname()[1]))
            self._server, _ = listener.accept()
            self._server.settimeout(TIMEOUT_S)
        self.names = self._client.getsockname()[:2], self._server.getpeername()[:2]
        self._count = 0

    def exchange(self, rounds: int = 20) -> None:
        for _ in range(rounds):
            self._count += 1
            payload = self._count.to_bytes(4, "big")
            self._client.sendall(payload)
            assert self._server.recv(4, socket.MSG_WAITALL) == payload
            self._server.sendall(payload)
            assert self._client.recv(4, socket.MSG_WAITALL) == payload
        assert (self._client.getsockname()[:2], self._server.getpeername()[:2]) == self.names

    def close(self) -> None:
        self._client.close()
        self._server.close()


def assert_uses_device(host: SteeringHost, device: str, connection: TcpConnection) -> None:
    before = host.sent(device)
    connection.exchange(20)
    assert host.sent(device) >= before + 20, f"not routed over {device}"


@FAMILIES
def test_moving_a_route_keeps_the_connection_and_its_source_address(
    hosts: tuple[SteeringHost, SteeringHost], family: int
) -> None:
    host1, host2 = hosts

    async def work(first: Steering, second: Steering) -> None:
        await first.reconcile({}, "start")
        await second.reconcile({}, "start")
        connection = TcpConnection(host1, host2, family)
        try:
            for path in ("overlay", "backup", "overlay", "backup"):
                started = time.perf_counter()
                outcomes = [await first.override("n2", path), await second.override("n1", path)]
                print(f"both ends to {path}: {(time.perf_counter() - started) * 1e3:.1f} ms")
                assert [outcome.paths for outcome in outcomes] == [{"n2": path}, {"n1": path}]
                assert not any(outcome.failed for outcome in outcomes)
                for host in hosts:
                    assert_uses_device(host, f"{path}0", connection)
        finally:
            connection.close()

    run_with_steering(hosts, work)


@FAMILIES
def test_kernel_falls_back_without_agent_when_overlay_interface_vanishes(
    hosts: tuple[SteeringHost, SteeringHost], family: int
) -> None:
    host1, host2 = hosts
    install_routes(hosts)
    connection = TcpConnection(host1, host2, family)
    try:
        assert_uses_device(host1, "overlay0", connection)
        host1.netns.ip("link del overlay0")  # This also deletes the veth's other end.
        assert_uses_device(host1, "backup0", connection)
        assert_uses_device(host2, "backup0", connection)
    finally:
        connection.close()


@FAMILIES
def test_no_packet_leaks_to_the_default_route_when_all_paths_are_gone(
    hosts: tuple[SteeringHost, SteeringHost], family: int
) -> None:
    host1, host2 = hosts
    destination = (host2.service(family), 9)
    with host1.socket(family, socket.SOCK_DGRAM) as sock:
        before = host1.sent("isp0")
        sock.sendto(b"leak", destination)
        assert host1.sent("isp0") > before, "packets must leak without the fallback routes, or this test proves nothing"
        install_routes((host1,))
        host1.netns.ip("link del overlay0", "link del backup0")
        before = host1.sent("isp0")
        for _ in range(_MANY):
            with pytest.raises(OSError, match=r"No route to host|unreachable"):
                sock.sendto(b"leak", destination)
        assert host1.sent("isp0") < before + _MANY, "the count may include the kernel's neighbour discovery"


def test_agent_restores_routes_and_rules_that_were_deleted(hosts: tuple[SteeringHost, SteeringHost]) -> None:
    host1, host2 = hosts

    async def work(first: Steering, second: Steering) -> None:
        outcomes: list[SteeringOutcome] = []
        await first.reconcile({"n2": "backup"}, "start")
        await second.reconcile({"n1": "backup"}, "start")
        watch = asyncio.create_task(first.watch(outcomes.append))
        try:
            for damage in (
                "route flush table 5180",
                "-6 route flush table 5180",
                "rule del pref 5180",
                "-6 rule del pref 5180",
            ):
                await asyncio.sleep(0.2)
                outcomes.clear()
                started = time.perf_counter()
                host1.netns.ip(damage)
                while not outcomes:
                    await asyncio.sleep(0.005)
                    assert time.perf_counter() - started < 5, f"not repaired: {damage}"
                print(f"{damage}: repaired in {(time.perf_counter() - started) * 1e3:.0f} ms")
                assert outcomes[0].drift
                assert not outcomes[0].failed
                assert outcomes[0].paths == {"n2": "backup"}
                connection = TcpConnection(host1, host2, 4)
                assert_uses_device(host1, "backup0", connection)
                connection.close()
        finally:
            watch.cancel()

    run_with_steering(hosts, work)


def test_routes_and_rules_of_other_programs_are_never_touched(hosts: tuple[SteeringHost, SteeringHost]) -> None:
    host1, _ = hosts
    host1.netns.ip(
        "route add 10.99.0.0/24 dev backup0 table 5180 proto bgp metric 20",
        "route add 10.99.0.2/32 dev backup0 table 5180 proto static metric 20",
        "route add 10.99.0.0/24 dev backup0 proto bgp",
        "-6 route add fd99::/64 dev backup0 table 5180 proto static metric 20",
        "rule add pref 5270 lookup 52",
    )
    own_markers = ("proto 118", "5180:")

    def foreign_state() -> list[str]:
        commands = ("route show table all", "-6 route show table all", "rule show", "-6 rule show")
        lines = [line for command in commands for line in host1.netns.ip(command).splitlines()]
        return [" ".join(line.split()) for line in lines if not any(mark in line for mark in own_markers)]

    before = foreign_state()

    async def work(first: Steering) -> None:
        for path in ("overlay", "backup", "overlay"):
            await first.reconcile({"n2": path}, "move")
            assert foreign_state() == before
        await first.clear(overrides_only=False)

    run_with_steering((host1,), work)
    assert foreign_state() == before
    assert "118" not in host1.netns.ip("route show table all")


_AGENT = """
import asyncio, logging, pickle, sys
from vagus_agent.base.kernel.routes import Netlink
from vagus_agent.failover.routing.steering import Steering

async def main():
    config = pickle.loads(bytes.fromhex(sys.argv[1]))
    steering = Steering(Netlink(config.steering), config, logging.getLogger())
    await steering.open()
    await steering.reconcile({"n2": "backup"}, "start")
    print("ready", flush=True)
    await steering.watch(lambda outcome: None)

asyncio.run(main())
"""


def test_routes_survive_when_the_agent_is_killed_and_the_next_agent_takes_them_over(
    hosts: tuple[SteeringHost, SteeringHost],
) -> None:
    host1, host2 = hosts
    install_routes((host2,))
    command = ["nsenter", f"--net={host1.netns.path}", sys.executable, "-c", _AGENT, pickle.dumps(host1.config).hex()]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as agent:
        try:
            assert agent.stdout is not None
            assert agent.stdout.readline() == b"ready\n"
            connection = TcpConnection(host1, host2, 4)
            assert_uses_device(host1, "backup0", connection)
        finally:
            os.kill(agent.pid, signal.SIGKILL)
    assert_uses_device(host1, "backup0", connection)

    async def work(first: Steering) -> None:
        outcome = await first.reconcile({"n2": "backup"}, "next life")
        assert outcome == SteeringOutcome(False, {"n2": "backup"})
        assert_uses_device(host1, "backup0", connection)

    run_with_steering((host1,), work)
    connection.close()


# --- verification with packets that are routed like real traffic -----------------------------------------------------


class ProberRunner:
    """Runs the agent's prober for one host over real sockets."""

    def __init__(self, host: SteeringHost, boot: int) -> None:
        now = time.monotonic()
        self._host = host
        self._proofs: asyncio.Queue[VerificationResult] = asyncio.Queue()
        self.prober = Prober(host.config, b"k" * 32, boot, now, 0.0)
        self._sockets = ProbeSockets(host.config, self.prober, self._collect_results, time.monotonic)

    def _collect_results(self, now: float) -> None:
        self.prober.changes.clear()
        while self.prober.proofs:
            self._proofs.put_nowait(self.prober.proofs.pop(0))

    def open(self) -> None:
        with self._host.netns.inside():
            self._sockets.open()

    def close(self) -> None:
        self._sockets.close()

    async def verify(self, path: str) -> VerificationResult:
        self.prober.verify(self._host.peer, path, time.monotonic())
        self._sockets.poll()
        async with asyncio.timeout(TIMEOUT_S):
            return await self._proofs.get()

    async def wait_until_up(self) -> None:
        await eventually(
            lambda: all(link.state is LinkState.UP for link in self.prober.links),
            lambda: [(link.path, link.reason) for link in self.prober.links],
            TIMEOUT_S,
        )


@FAMILIES
def test_move_is_verified_only_if_the_kernel_really_routes_over_the_new_path(
    hosts: tuple[SteeringHost, SteeringHost], family: int
) -> None:
    for host in hosts:
        addresses = tuple(
            ip_address(SteeringHost(number, host.netns, host.config).service(family)) for number in (1, 2)
        )
        own, other = addresses if host.number == 1 else addresses[::-1]
        peer = msgspec.structs.replace(host.config.peers[0], addresses=(other,))
        host.config = msgspec.structs.replace(host.config, addresses=(own,), peers=(peer,))

    async def work(first: Steering, second: Steering) -> None:
        await first.reconcile({}, "start")
        await second.reconcile({}, "start")
        provers = [ProberRunner(host, host.number) for host in hosts]
        host1, host2 = provers
        try:
            for prover in provers:
                prover.open()
            for prover in provers:
                await prover.wait_until_up()
            assert (await host1.verify("overlay")).ok
            # Probes bound to an interface pass on both paths, but routed traffic uses only the overlay.
            elsewhere = await host1.verify("backup")
            assert not elsewhere.ok
            assert "overlay" in elsewhere.reason
            await first.override("n2", "backup")
            proof = await host1.verify("backup")
            assert proof.ok, "verification must pass at the end that has moved"
            assert not (await host2.verify("backup")).ok, "verification must fail at the end that has not moved"
            await second.override("n1", "backup")
            assert (await host2.verify("backup")).ok
            hosts[0].netns.ip(f"{'-6 ' if family == 6 else ''}route add blackhole {other_end(family)} table 1")
            hosts[0].netns.ip(f"{'-6 ' if family == 6 else ''}rule add pref 1 lookup 1")
            lost = await host1.verify("backup")
            assert not lost.ok
            assert "the kernel cannot send to n2" in lost.reason
            assert all(link.state is LinkState.UP for link in host1.prober.links), (
                "a routing fault must not mark the links as down"
            )
        finally:
            for prover in provers:
                prover.close()

    def other_end(family: int) -> str:
        return hosts[1].service(family)

    run_with_steering(hosts, work)


# --- the `routes` and `doctor` commands ------------------------------------------------------------------------------


def in_host(host: SteeringHost, command: Callable[..., int], *arguments: Any) -> int:
    with host.netns.inside():
        return command(host.config, *arguments)


def test_routes_show_and_routes_clear_commands_work_without_a_running_agent(
    hosts: tuple[SteeringHost, SteeringHost], capsys: pytest.CaptureFixture[str]
) -> None:
    host1, _ = hosts
    install_routes((host1,))

    async def override(first: Steering) -> None:
        await first.reconcile({"n2": "backup"}, "move")

    run_with_steering((host1,), override)
    host1.netns.ip("route del 10.99.0.2/32 table 5180 metric 100")
    host1.netns.ip("-6 rule del pref 5180")
    assert in_host(host1, routes_command.show) == 0
    lines = {" ".join(line.split()) for line in capsys.readouterr().out.splitlines()}
    assert lines >= {
        "IPv6 rule 5180: not from all fwmark 0x80000/0xff0000 lookup 5180 MISSING",
        "n2 10.99.0.2/32",
        "backup via 10.8.0.2 dev backup0 metric 10 override, in use",
        "overlay via 10.7.0.2 dev overlay0 metric 100 MISSING",
        "n2 fd99::2/128",
        "- unreachable metric 9999",
    }

    assert in_host(host1, routes_command.clear, True) == 0
    assert "removed 10.99.0.2/32 via 10.8.0.2 dev backup0 metric 10" in capsys.readouterr().out
    assert in_host(host1, routes_command.clear, False) == 0
    assert "removed IPv4 rule 5180" in capsys.readouterr().out
    assert in_host(host1, routes_command.clear, False) == 0
    assert capsys.readouterr().out == "nothing to remove: no vagus rule or route is installed\n"


def problems(host: SteeringHost) -> dict[str, tuple[str, str]]:
    """Run the doctor and return its problems as a map from subject to (text, remedy)."""
    with host.netns.inside():
        findings = asyncio.run(doctor.run_checks(host.config))
    for finding in findings:
        print(finding.state, finding.subject, finding.text, finding.remedy, sep=" | ")
    by_subject = {finding.subject: (finding.text, finding.remedy) for finding in findings if finding.state == "problem"}
    del by_subject["agent"]  # These tests run no agent, so this problem is expected.
    return by_subject


def test_doctor_exits_with_an_error_if_the_agent_is_not_running(
    hosts: tuple[SteeringHost, SteeringHost], capsys: pytest.CaptureFixture[str]
) -> None:
    host1, _ = hosts
    install_routes((host1,))
    assert problems(host1) == {}
    capsys.readouterr()
    assert in_host(host1, doctor.run) == 1
    assert wording.FIT not in capsys.readouterr().out


def test_doctor_reports_each_problem_with_its_remedy(
    hosts: tuple[SteeringHost, SteeringHost], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    host1, _ = hosts
    by_subject = problems(host1)
    assert set(by_subject) == {"rule", "ladder"}
    assert "systemctl restart vagus-agent" in by_subject["rule"][1]
    assert in_host(host1, doctor.run) == 1

    install_routes((host1,))
    host1.netns.sysctl("net.ipv4.conf.backup0.rp_filter", 1)
    assert problems(host1) == {
        "rp_filter": (
            f"strict rp_filter drops 10.99.0.2 → 10.99.0.1 {wording.INBOUND_ON} backup0",
            "run `sudo sysctl -w net.ipv4.conf.backup0.rp_filter=2`, and make it permanent in /etc/sysctl.d",
        )
    }
    host1.netns.sysctl("net.ipv4.conf.backup0.rp_filter", 2)

    host1.netns.ip("rule add pref 100 lookup main")
    assert "table 254" in problems(host1)["peer n2"][0]
    assert "IPv4 rule 100: from all lookup 254" in problems(host1)["peer n2"][1]
    host1.netns.ip("rule del pref 100")

    host1.netns.ip("addr del 10.99.0.1/32 dev lo")
    by_subject = problems(host1)
    assert by_subject["service address"][0] == f"the service address 10.99.0.1 {wording.ADDRESS_MISSING}"
    assert "ip addr add 10.99.0.1/32 dev lo" in by_subject["service address"][1]
    host1.netns.ip("addr add 10.99.0.1/32 dev lo")

    Path(host1.config.keys_file).chmod(0o644)
    assert "0644" in problems(host1)["keys"][0]
    Path(host1.config.keys_file).chmod(0o600)

    host1.netns.ip("link set overlay0 down")
    assert problems(host1)["path overlay"] == ("interface overlay0 is down", "run `sudo ip link set overlay0 up`")


def test_doctor_finds_the_tailscale_rule_that_would_drop_traffic_on_the_backup(
    hosts: tuple[SteeringHost, SteeringHost],
) -> None:
    host1, _ = hosts
    host1.netns.ip("addr add 100.64.0.1/32 dev lo")
    peer = msgspec.structs.replace(host1.config.peers[0], addresses=(ip_address("100.64.0.2"),), via={})
    config = msgspec.structs.replace(host1.config, addresses=(ip_address("100.64.0.1"),), peers=(peer,))
    host1 = replace(host1, config=config)
    install_routes((host1,))
    assert problems(host1) == {}
    for command in (
        "add table ip filter",
        "add chain ip filter ts-input",
        "add rule ip filter ts-input ip saddr 100.64.0.0/10 iifname != tailscale0 counter drop",
        "add chain ip filter INPUT",
        "add rule ip filter INPUT jump ts-input",
    ):
        host1.netns.run("nft", *command.split())
    assert "disable-linux-cgnat-drop-rule" in problems(host1)["cgnat"][1]
