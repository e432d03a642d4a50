"""Tests a real agent process on a booting host, whose addresses and firewall may arrive after the agent."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from contract.netns import Netns
from contract.systemd import NotifySocket
from support.sources import REPOSITORY
from vagus_lab.polling import DEFAULT_TIMEOUT_S
from vagus_protocol import topics
from vagus_protocol.messages import Roster
from vagus_protocol.signing import seal_roster

CONFIG = """
fleet = "f"
node = "austin"
addresses = ["10.99.0.1", "fd99::1"]
keys_file = "{directory}/keys.toml"
state_dir = "{directory}"
mqtt.brokers = [{{ host = "127.0.0.1", port = 9 }}]
paths = [{{ name = "overlay", interface = "overlay0" }}]
peers = [{{ name = "berlin", addresses = ["10.99.0.2", "fd99::2"] }}]
"""


# Runs the agent with IPv6 sockets failing, as on a kernel booted with ipv6.disable=1.
WITHOUT_IPV6 = """
import errno, socket, sys

class Socket(socket.socket):
    def __init__(self, family=-1, *rest, **more):
        if family == socket.AF_INET6:
            raise OSError(errno.EAFNOSUPPORT, "Address family not supported by protocol")
        super().__init__(family, *rest, **more)

socket.socket = Socket
from vagus_agent.__main__ import main
sys.exit(main())
"""

# Runs the agent so that it lists a program that has only just started.
WITHOUT_MINIMUM_AGE = """
import sys
from vagus_agent.collectors import unwatched
unwatched._MIN_AGE_S = unwatched._MIN_AGE_WITH_DISCOVERY_S = 0.0
from vagus_agent.__main__ import main
sys.exit(main())
"""

# Runs the agent, and lists the modules that it has loaded when it exits.
LISTING_MODULES = """
import os, sys
from vagus_agent.__main__ import main
os._exit = sys.exit
try:
    main()
finally:
    print("modules:", *sys.modules, file=sys.stderr)
"""

# Runs the agent as if it had taken the given seconds to load. Its event loop is stuck from SIGUSR1 until SIGUSR2.
LOADED_IN = """
import signal, sys, time
from vagus_agent import __main__

def block(*_):
    print("stuck", file=sys.stderr, flush=True)
    while not released:
        time.sleep(0.01)

released = []
signal.signal(signal.SIGUSR1, block)
signal.signal(signal.SIGUSR2, lambda *_: released.append(True))
__main__.monotonic = iter((0, {})).__next__
sys.exit(__main__.main())
"""
MONITORED = 'steering.enabled = false\ntailscale.socket = "{directory}/tailscaled.sock"\n'


class AgentProcess:
    """An agent process with a fake systemd that receives its status messages."""

    def __init__(self, host: Netns, directory: Path, *program: str, settings: str = "") -> None:
        self._host = host
        (directory / "agent.toml").write_text(CONFIG.format(directory=directory) + settings)
        keys = directory / "keys.toml"
        keys.write_text(f'node = "{"1" * 64}"\nprobe = "{"2" * 64}"\n')
        keys.chmod(0o600)
        self._log = directory / "log"
        self._systemd = NotifySocket(directory, DEFAULT_TIMEOUT_S)
        self.wait_for_status = self._systemd.wait_for
        self.drain_statuses = self._systemd.drain
        program = program or (str(Path(sys.executable).with_name("vagus-agent")),)
        agent = [*program, "run", "--config", str(directory / "agent.toml")]
        watchdog = {**self._systemd.environ, "WATCHDOG_USEC": "200000"}
        with self._log.open("wb") as log:
            self.process = subprocess.Popen(
                ["nsenter", f"--net={host.path}", *agent], env={**os.environ, **watchdog}, stderr=log
            )

    def close(self) -> None:
        self.process.kill()
        self.process.wait(10)
        self._systemd.close()

    def wait_for_log(self, text: str) -> None:
        self.until(lambda: text in self._log.read_text(), text)

    def stop_and_list_modules(self) -> set[str]:
        self.process.send_signal(signal.SIGTERM)
        assert self.process.wait(DEFAULT_TIMEOUT_S) == 0
        return set(self._log.read_text().partition("modules:")[2].split())

    def is_steering(self) -> bool:
        """Return whether the agent has installed its routing rule."""
        return "5180" in self._host.ip("rule show")

    def until(self, condition: Callable[[], bool], description: str) -> None:
        deadline = time.monotonic() + DEFAULT_TIMEOUT_S
        while not condition():
            assert self.process.poll() is None, f"the agent exited:\n{self._log.read_text()}"
            assert time.monotonic() < deadline, f"timed out waiting for: {description}\n{self._log.read_text()}"
            time.sleep(0.02)


@pytest.fixture
def host() -> Iterator[Netns]:
    host = Netns()
    host.ip("link add overlay0 type veth peer name far0", "link set far0 up", "link set overlay0 up")
    yield host
    host.close()


@pytest.fixture
def agent(host: Netns, tmp_path: Path) -> Iterator[AgentProcess]:
    agent = AgentProcess(host, tmp_path)
    yield agent
    agent.close()


def test_agent_waits_for_service_addresses_and_then_starts(host: Netns, agent: AgentProcess) -> None:
    agent.wait_for_status(
        "STATUS=waiting for service address 10.99.0.1 and fd99::1, which this machine does not have yet"
    )
    agent.wait_for_status("READY=1")
    for _ in range(3):
        agent.wait_for_status("WATCHDOG=1")
    agent.wait_for_log("to add it manually: sudo ip addr add 10.99.0.1/32 dev lo; sudo ip addr add fd99::1/128 dev lo")
    assert not agent.is_steering()
    host.ip("addr add 10.99.0.1/32 dev lo")
    agent.wait_for_status("STATUS=waiting for service address fd99::1, which")
    assert not agent.is_steering()
    host.ip("addr add fd99::1/128 dev lo nodad")
    agent.wait_for_status("STATUS=0 of 1 links up")
    assert agent.is_steering()
    agent.process.send_signal(signal.SIGTERM)
    assert agent.process.wait(DEFAULT_TIMEOUT_S) == 0


@pytest.mark.parametrize(("load_s", "factor"), [(15, 3), (600, 6)])
def test_slow_agent_stretches_its_watchdog_and_its_stop_even_while_its_loop_is_busy(
    host: Netns, tmp_path: Path, load_s: int, factor: int
) -> None:
    with closing(AgentProcess(host, tmp_path, sys.executable, "-c", LOADED_IN.format(load_s))) as agent:
        assert int(agent.wait_for_status("WATCHDOG_USEC=").partition("=")[2]) == pytest.approx(200_000 * factor)
        agent.wait_for_status("READY=1")
        agent.process.send_signal(signal.SIGUSR1)
        agent.wait_for_log("stuck")
        agent.drain_statuses()
        agent.process.send_signal(signal.SIGTERM)
        extended_s = int(agent.wait_for_status("EXTEND_TIMEOUT_USEC=").partition("=")[2]) / 1e6
        unit = REPOSITORY / "agent/vagus_agent/examples/vagus-agent.service"
        assert f"\nTimeoutStopSec={extended_s / factor:g}s\n" in unit.read_text()
        agent.process.send_signal(signal.SIGUSR2)
        assert agent.process.wait(DEFAULT_TIMEOUT_S) == 0


def test_agent_of_usual_speed_keeps_the_limits_of_its_unit(host: Netns, tmp_path: Path) -> None:
    with closing(AgentProcess(host, tmp_path, sys.executable, "-c", LOADED_IN.format(5))) as agent:
        while (message := agent.wait_for_status("")) != "READY=1":
            assert "USEC" not in message
        agent.process.send_signal(signal.SIGUSR1)
        agent.wait_for_log("stuck")
        agent.drain_statuses()
        agent.process.send_signal(signal.SIGTERM)
        agent.process.send_signal(signal.SIGUSR2)
        assert agent.process.wait(DEFAULT_TIMEOUT_S) == 0
        assert "USEC" not in agent.drain_statuses()


def test_agent_accepts_service_address_on_any_interface(host: Netns, agent: AgentProcess) -> None:
    """The agent must also accept any prefix length, so the test uses /24 and /64 instead of /32 and /128.

    The IPv6 address becomes usable only after the kernel's duplicate address detection.
    """
    agent.wait_for_status("STATUS=waiting")
    host.ip("addr add 10.99.0.1/24 dev overlay0", "addr add fd99::1/64 dev overlay0")
    agent.wait_for_status("STATUS=0 of 1 links up")


def test_agent_stops_cleanly_while_waiting_for_addresses(agent: AgentProcess) -> None:
    agent.wait_for_status("STATUS=waiting")
    agent.process.send_signal(signal.SIGTERM)
    assert agent.process.wait(DEFAULT_TIMEOUT_S) == 0
    assert not agent.is_steering()


def test_agent_on_host_without_ipv6_starts_with_ipv4_only(host: Netns, tmp_path: Path) -> None:
    host.ip("addr add 10.99.0.1/32 dev lo")
    agent = AgentProcess(host, tmp_path, sys.executable, "-c", WITHOUT_IPV6)
    try:
        agent.wait_for_status("STATUS=0 of 1 links up")
        agent.wait_for_log("this host has no IPv6: only IPv4 is steered")
        assert agent.is_steering()
    finally:
        agent.close()


@pytest.mark.parametrize("copies", ["true", "false"])
def test_agent_removes_outdated_tables_that_a_firewall_reload_brings_back(
    host: Netns, tmp_path: Path, copies: str
) -> None:
    host.ip("address add 10.99.0.1 dev lo", "address add fd99::1 dev lo nodad")
    tables = ("inet vagus-access", "ip vagus-copies", "ip6 vagus-copies", "inet vagus-pods")
    saved = "".join(f'table {table} {{ chain input {{ drop comment "outdated"; }}; }}; ' for table in tables)
    expected = {"table inet host", *(f"table {table}" for table in tables[1:3] if copies == "true")}

    def is_repaired() -> bool:
        listed = set(host.run("nft", "list tables").splitlines())
        return listed == expected and "outdated" not in host.run("nft", "list ruleset")

    with closing(AgentProcess(host, tmp_path, settings=f"copies.enabled = {copies}")) as agent:
        agent.wait_for_log("is running")
        # The cleanup at the agent's start may undo the first reload, but not the later ones.
        for flush in ("flush ruleset; ", "flush ruleset; ", ""):
            host.run("nft", f"{flush}{saved}table inet host {{ }}")
            agent.until(is_repaired, "the removal of the outdated tables")


def monitored_agent(host: Netns, directory: Path, settings: str = "") -> AgentProcess:
    settings += MONITORED.format(directory=directory)
    return AgentProcess(host, directory, sys.executable, "-c", LISTING_MODULES, settings=settings)


def test_monitored_node_does_not_import_what_only_failover_needs(host: Netns, tmp_path: Path) -> None:
    host.ip("address add 10.99.0.1 dev lo", "address add fd99::1 dev lo nodad")
    with closing(monitored_agent(host, tmp_path)) as agent:
        agent.wait_for_status("STATUS=0 of 1 links up")
        loaded = agent.stop_and_list_modules()
    assert "vagus_agent.links.prober" in loaded
    assert [name for name in loaded if name.startswith("vagus_agent.failover")] == []
    assert not loaded & {"vagus_agent.loop.shell.failover", "vagus_agent.collectors.etcd"}


LEFTOVERS = {
    "access rules": """nft 'table inet vagus-access { chain input { accept comment "outdated"; }; }'""",
    "pods": """nft 'table inet vagus-pods { chain postrouting { accept comment "outdated"; }; }'""",
    "containers": """nft 'table inet vagus-containers { chain postrouting { accept comment "outdated"; }; }'""",
    "admission": """nft 'table ip filter { chain ts-input { return comment "vagus: backup"; }; }'""",
    "rule": "ip rule add priority 5180 table 5180 protocol 118",
    "route": "ip route add unreachable 10.99.0.2 table 5180 protocol 118",
    "route in another table": "ip route add unreachable 10.99.0.2 table 7 protocol 118",
}


@pytest.mark.parametrize("command", LEFTOVERS.values(), ids=LEFTOVERS)
def test_monitored_node_removes_what_failover_has_left(host: Netns, tmp_path: Path, command: str) -> None:
    def has_leftovers() -> bool:
        state = host.run("sh", "-c", "nft list ruleset; ip -d rule; ip route show table all")
        return "vagus" in state or "proto 118" in state

    host.ip("address add 10.99.0.1 dev lo", "address add fd99::1 dev lo nodad")
    host.run("sh", "-c", command)
    assert has_leftovers()
    with closing(monitored_agent(host, tmp_path)) as agent:
        agent.until(lambda: not has_leftovers(), "the cleanup")
        assert "vagus_agent.loop.shell.failover" in agent.stop_and_list_modules()


def test_monitored_node_follows_the_roster_to_frugality_and_asks_for_failover(host: Netns, tmp_path: Path) -> None:
    host.ip("address add 10.99.0.1 dev lo", "address add fd99::1 dev lo nodad")
    (tmp_path / "broker.conf").write_text("user root\nlistener 9 127.0.0.1\nallow_anonymous true\n")

    def publish_roster(generation: int, **fields: bool) -> None:
        roster = Roster(v=1, fleet="f", node="austin", epoch=1, generation=generation, members=(), **fields)
        payload = seal_roster(roster, bytes.fromhex("1" * 64)).decode()
        host.run("mosquitto_pub", "-h", "127.0.0.1", "-p", "9", "-r", "-t", topics.roster("f", "austin"), "-m", payload)

    with subprocess.Popen(["nsenter", f"--net={host.path}", "mosquitto", "-c", tmp_path / "broker.conf"]) as broker:
        try:
            with closing(monitored_agent(host, tmp_path, 'roster.networks = ["10.99.0.0/24"]\n')) as agent:
                agent.wait_for_log("connected to broker")
                publish_roster(1, frugal=True)
                agent.wait_for_log("this node is frugal")
                publish_roster(2, failover=True)
                agent.until((tmp_path / "failover-wanted").exists, "the file for which systemd waits")
                agent.wait_for_log("this node is not frugal any more")
                assert "vagus_agent.loop.shell.failover" not in agent.stop_and_list_modules()
        finally:
            broker.kill()


def test_doctor_names_an_etcd_that_the_running_agent_does_not_watch(host: Netns, tmp_path: Path) -> None:
    host.ip("addr add 10.99.0.1/32 dev lo", "addr add fd99::1/128 dev lo nodad")
    enter = ["nsenter", f"--net={host.path}"]
    doctor = [*enter, Path(sys.executable).with_name("vagus-agent"), "doctor", "--config", tmp_path / "agent.toml"]
    with subprocess.Popen([*enter, shutil.copy("/bin/sleep", tmp_path / "etcd"), "600"]) as etcd:
        try:
            with closing(AgentProcess(host, tmp_path, sys.executable, "-c", WITHOUT_MINIMUM_AGE)) as agent:
                agent.wait_for_status("STATUS=0 of 1 links up")
                agent.until(
                    lambda: b"does not watch etcd" in subprocess.run(doctor, capture_output=True, check=False).stdout,
                    "the blind spot",
                )
        finally:
            etcd.kill()
