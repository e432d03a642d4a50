"""Tests reloading by SIGHUP with two real agents that route and probe between network namespaces."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from contract.netns import Netns
from contract.systemd import NotifySocket
from support import wording
from vagus_lab.polling import DEFAULT_TIMEOUT_S, until

# How long to watch the links after a reload, in seconds. If the reload interrupted probing, they would be marked as
# down within this time.
WATCH_S = 2.0
CONFIG = """
fleet = "f"
node = "{node}"
addresses = ["10.99.0.{number}"]
keys_file = "{directory}/keys.toml"
state_dir = "{directory}"
mqtt.brokers = [{{ host = "127.0.0.1", port = 9 }}]
paths = [{{ name = "overlay", interface = "overlay0" }}, {{ name = "backup", interface = "backup0" }}]
"""
PEER = '\n[[peers]]\nname = "{0}"\naddresses = ["10.99.0.{1}"]\nvia.backup = ["10.88.0.{1}"]\n'
BERLIN, AUSTIN, OSAKA = PEER.format("berlin", 2), PEER.format("austin", 1), PEER.format("osaka", 3)


class AgentNode:
    """An agent in its own network namespace, with access to its log, systemd messages and route changes."""

    def __init__(self, name: str, number: int, directory: Path) -> None:
        self.host = Netns()
        directory.mkdir()
        self._base_settings = CONFIG.format(node=name, number=number, directory=directory)
        self.file = directory / "agent.toml"
        keys = directory / "keys.toml"
        keys.write_text(f'node = "{str(number) * 64}"\nprobe = "{"9" * 64}"\n')
        keys.chmod(0o600)
        self.log_file = directory / "log"
        self.monitor_file = directory / "seen"
        self._systemd = NotifySocket(directory, DEFAULT_TIMEOUT_S)
        self.wait_for_status, self.drain_status = self._systemd.wait_for, self._systemd.drain
        self._children: list[subprocess.Popen[bytes]] = []

    def write_settings(self, *extra: str) -> None:
        self.file.write_text(self._base_settings + "".join(extra))

    def start(self) -> None:
        agent = [str(Path(sys.executable).with_name("vagus-agent")), "run", "--config", str(self.file)]
        env = {**os.environ, **self._systemd.environ}
        with self.log_file.open("wb") as log:
            self.process = self._popen(agent, log, env)

    def monitor_routes(self) -> None:
        """Start recording every route and rule change, which `output` then returns."""
        with self.monitor_file.open("wb") as output:
            self._popen(["ip", "monitor", "route", "rule"], output, dict(os.environ))

        def is_monitoring() -> bool:
            self.host.ip("route add 10.1.2.3/32 dev lo", "route del 10.1.2.3/32 dev lo")
            return "10.1.2.3" in self.route_changes

        self.until(is_monitoring, "the onlooker looks on")

    def _popen(self, argv: list[str], out: object, env: dict[str, str]) -> subprocess.Popen[bytes]:
        child = subprocess.Popen(["nsenter", f"--net={self.host.path}", *argv], stdout=out, stderr=out, env=env)  # type: ignore[call-overload]
        self._children.append(child)
        return child  # type: ignore[no-any-return]

    def close(self) -> None:
        for child in self._children:
            child.kill()
            child.wait(10)
        self._systemd.close()
        self.host.close()

    @property
    def log(self) -> str:
        return self.log_file.read_text()

    @property
    def route_changes(self) -> str:
        return self.monitor_file.read_text()

    def reload(self) -> None:
        self._systemd.reload(self.process)
        assert self.process.poll() is None, self.log

    def routes_to(self, number: int) -> str:
        return self.host.ip(f"route show table 5180 to root 10.99.0.{number}")

    def until(self, condition: Callable[[], object], description: str) -> None:
        until(condition, lambda: f"{description}\n{self.log}")


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[tuple[AgentNode, AgentNode]]:
    austin, berlin = AgentNode("austin", 1, tmp_path / "austin"), AgentNode("berlin", 2, tmp_path / "berlin")
    try:
        for device in ("overlay0", "backup0"):
            austin.host.ip(f"link add {device} type veth peer name {device} netns {berlin.host.path}")
        for number, node in enumerate((austin, berlin), 1):
            node.host.ip(
                *(f"link set {device} up" for device in ("overlay0", "backup0")),
                f"addr add 10.88.0.{number}/24 dev backup0",
                f"addr add 100.64.0.{number}/24 dev overlay0",
                f"addr add 10.99.0.{number}/32 dev lo",
            )
            for device in ("all", "overlay0", "backup0"):
                node.host.sysctl(f"net.ipv4.conf.{device}.rp_filter", 0)
        austin.write_settings(BERLIN)
        berlin.write_settings(AUSTIN)
        for node in (austin, berlin):
            node.start()
        for node in (austin, berlin):
            node.wait_for_status("STATUS=2 of 2 links up")
        yield austin, berlin
    finally:
        austin.close()
        berlin.close()


def test_reload_changes_peers_without_disturbing_existing_routes_or_links(nodes: tuple[AgentNode, AgentNode]) -> None:
    austin, _ = nodes
    austin.monitor_routes()
    before = austin.routes_to(2)
    austin.write_settings("probe.burst = 3\n", "orphaned_after_s = 7\n", BERLIN, OSAKA)
    austin.reload()
    assert f"{wording.RELOADED}; changed: peers, orphaned_after_s, probe.burst" in austin.log
    assert austin.routes_to(2) == before
    assert "dev backup0" in austin.routes_to(3)
    time.sleep(WATCH_S)
    austin.drain_status()
    austin.wait_for_status("STATUS=2 of 4 links up")
    austin.write_settings("probe.burst = 3\n", "orphaned_after_s = 7\n", BERLIN)
    austin.reload()
    assert austin.routes_to(3) == ""
    austin.drain_status()
    austin.wait_for_status("STATUS=2 of 2 links up")
    time.sleep(WATCH_S)
    lost = [line for line in austin.route_changes.splitlines() if "10.99.0.2" in line or "rule" in line.lower()]
    assert lost == [], "the remaining peer's routes and the rule must not change"
    for node in nodes:
        assert [line for line in node.log.splitlines() if "down" in line and "osaka" not in line] == [], node.log


def test_reload_names_settings_that_need_restart_and_applies_the_rest(nodes: tuple[AgentNode, AgentNode]) -> None:
    austin, _ = nodes
    austin.write_settings("probe.port = 5181\n", 'site = "Texas"\n', "steering.table = 5181\n", BERLIN)
    austin.reload()
    assert f"{wording.NEEDS_RESTART}: probe.port, steering.table" in austin.log
    assert f"{wording.RELOADED}; changed: site" in austin.log
    assert "dev overlay0" in austin.routes_to(2)


BROKEN = {
    "burst = ": "not valid TOML",
    "probe.burst = 0\n": "probe.burst: must be between 2 and 100, not 0",
    "bursts = 3\n": "unknown key",
    'mqtt.ca_file = "/nowhere/ca.pem"\n': "/nowhere/ca.pem: does not exist",
}


def test_reload_of_invalid_file_keeps_old_settings_and_logs_error(nodes: tuple[AgentNode, AgentNode]) -> None:
    austin, _ = nodes
    austin.monitor_routes()
    for text, expected in BROKEN.items():
        before = len(austin.log)
        austin.write_settings(text, OSAKA)
        austin.reload()
        austin.until(lambda expected=expected, before=before: expected in austin.log[before:], expected)
        assert wording.RELOAD_REFUSED in austin.log[before:]
    assert "Traceback" not in austin.log
    assert "dev overlay0" in austin.routes_to(2)
    assert austin.routes_to(3) == ""
    austin.drain_status()
    austin.wait_for_status("STATUS=2 of 2 links up")
    assert "10.99.0" not in austin.route_changes
    # Once the file is fixed, the next reload applies it.
    austin.write_settings(BERLIN, OSAKA)
    austin.reload()
    assert "dev backup0" in austin.routes_to(3)


def test_sighup_while_waiting_for_addresses_reloads_instead_of_exiting(tmp_path: Path) -> None:
    node = AgentNode("austin", 1, tmp_path / "austin")
    try:
        node.host.ip("link add overlay0 type veth peer name far0", "link set overlay0 up")
        node.write_settings(BERLIN)
        node.start()
        node.wait_for_status("STATUS=waiting for service address")
        node.write_settings(BERLIN, OSAKA)
        node.process.send_signal(signal.SIGHUP)
        node.host.ip("addr add 10.99.0.1/32 dev lo")
        node.wait_for_status("RELOADING=1")
        node.wait_for_status("READY=1")
        node.until(lambda: node.routes_to(3), "what was read while it waited counts")
    finally:
        node.close()
