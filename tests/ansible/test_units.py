"""Tests the systemd units on booted hosts: sandboxing, reloads and automatic restarts."""

from __future__ import annotations

import json
import secrets
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest

import manual_install
from hosts import BootedHost, Hosts
from support import wording
from vagus_lab import polling
from vagus_lab.harness.services import FLEET
from vagus_protocol import topics
from vagus_protocol.codec import decode
from vagus_protocol.messages import Report

KEY = secrets.token_bytes(32)
NAMES = ("vps", "tokyo")
# Agent settings for these tests. `configure` lists each peer's IPv6 address first, so that probes use IPv6 and need
# sockets bound to an interface.
AGENT: dict[str, Any] = {
    "reflex": "always",
    "report": {"interval_s": 1.0, "processes": ["wireguard-go", "sshd"]},
    "steering": {"flush_conntrack": True},
    "tailscale": {"socket": "/run/tailscale/tailscaled.sock", "interval_s": 1.0},
}


def until(host: BootedHost, ready: Callable[[], Any]) -> Any:
    return polling.until(ready, lambda: f"{status(host)}\n{journal(host)}", every_s=0.2)


def wait_until_healthy(host: BootedHost) -> None:
    until(host, lambda: status(host).startswith("2 of 2 links up"))


@pytest.fixture(scope="module")
def fleet(booted: Callable[..., Hosts]) -> Hosts:
    """Boot two hosts with agents. The first also runs the broker and the controller."""
    hosts = booted(*NAMES)
    manual_install.set_up_network(hosts)
    manual_install.start_broker(hosts["vps"])
    manual_install.install(hosts["vps"], "agent", "controller")
    manual_install.install(hosts["tokyo"], "agent")
    manual_install.configure_controller(hosts["vps"], KEY, list(NAMES))
    for name, host in hosts.items():
        configure(hosts, name)
        host.ssh("systemctl enable -q --now vagus-agent")
    hosts["vps"].ssh("systemctl enable -q --now vagus-controller")
    for host in hosts.values():
        wait_until_healthy(host)
    return hosts


def configure(hosts: Hosts, name: str, **overrides: Any) -> None:
    [other] = [host for host in hosts.values() if host.name != name]
    vias = {"backup": [other.backup, other.backup6]}
    peers = [{"name": other.name, "addresses": [other.service6, other.service], "via": vias}]
    manual_install.configure_agent(hosts, name, "vps", KEY, **{**AGENT, "peers": peers, **overrides})


def unit_property(host: BootedHost, key: str, unit: str = "vagus-agent") -> str:
    return host.ssh(f"systemctl show {unit} -P {key}").stdout.strip()


def status(host: BootedHost) -> str:
    return unit_property(host, "StatusText")


def journal(host: BootedHost, unit: str = "vagus-agent") -> str:
    return host.ssh(f"journalctl -u {unit} -o cat --no-pager").stdout


def next_report(hosts: Hosts, name: str) -> Report:
    """Wait for a node's next report at the broker, and return it."""
    topic = topics.node(FLEET, name, "report")
    payload = hosts["vps"].ssh(f"mosquitto_sub -h 127.0.0.1 -t {topic} -C 1 -W 30").stdout
    message = decode(payload.encode(), Report)
    assert isinstance(message, Report)
    return message


@contextmanager
def monitor_routes(host: BootedHost) -> Iterator[Callable[[], str]]:
    """Monitor the host's routes and rules, and yield a function that returns the changes seen so far."""
    out = host.directory / "seen"
    touch = "ip route add 10.1.2.3/32 dev lo; ip route del 10.1.2.3/32 dev lo"
    with out.open("w") as file:
        child = host.popen(["ip", "monitor", "route", "rule"], stdout=file, stderr=subprocess.STDOUT)
        try:
            until(host, lambda: host.run(["sh", "-ec", touch]) and "10.1.2.3" in out.read_text())
            yield lambda: "\n".join(line for line in out.read_text().splitlines() if "10.1.2.3" not in line)
        finally:
            child.kill()
            child.wait(10)


def test_agent_has_only_two_linux_capabilities_and_the_controller_has_none(fleet: Hosts) -> None:
    pid = unit_property(fleet["tokyo"], "MainPID")
    text = fleet["tokyo"].ssh(f"cat /proc/{pid}/status").stdout
    fields = dict(line.split(":\t", 1) for line in text.splitlines() if ":\t" in line)
    for capability_set in ("CapInh", "CapPrm", "CapEff", "CapBnd", "CapAmb"):
        assert int(fields[capability_set], 16) == 1 << 12 | 1 << 13, capability_set  # CAP_NET_ADMIN, CAP_NET_RAW
    assert (fields["NoNewPrivs"], fields["Seccomp"]) == ("1", "2")
    assert fields["Uid"].split()[0] != "0"
    pid = unit_property(fleet["vps"], "MainPID", "vagus-controller")
    text = fleet["vps"].ssh(f"cat /proc/{pid}/status").stdout
    fields = dict(line.split(":\t", 1) for line in text.splitlines() if ":\t" in line)
    assert {
        int(fields[capability_set], 16) for capability_set in ("CapInh", "CapPrm", "CapEff", "CapBnd", "CapAmb")
    } == {0}
    assert fleet["tokyo"].ssh("stat -c '%U %a' /var/lib/vagus-agent").stdout.strip() == "vagus-agent 700"


def test_agent_can_collect_all_of_its_measurements_inside_the_systemd_sandbox(fleet: Hosts) -> None:
    def complete_report() -> Report | None:
        # Wait for a later report. The first ones lack the CPU usage of processes, which takes two samples, and
        # Tailscale's state, which is polled separately.
        message = next_report(fleet, "tokyo")
        assert message.system is not None
        names = {process.name for process in message.system.processes}
        return message if names >= {"wireguard-go", "sshd"} and message.tailscale is not None else None

    message = until(fleet["tokyo"], complete_report)
    system = message.system
    for key in ("cores", "load1", "uptime_s", "memory_bytes", "memory_available_bytes", "cpu_idle", "tcp_retransmits"):
        assert getattr(system, key) is not None, key
    has_pressure = fleet["tokyo"].ssh("cat /proc/pressure/cpu", check=False).returncode == 0
    assert (system.psi_cpu is not None) == has_pressure
    assert system.disks[0].mount == "/"
    assert (message.tailscale.backend_state, message.tailscale.error) == ("Running", "")
    assert {link.path: link.state for link in message.links} == {"overlay": "up", "backup": "up"}


def test_agent_sees_full_disks_on_every_mount_despite_the_systemd_sandbox(fleet: Hosts) -> None:
    tokyo, mounts = fleet["tokyo"], ["/home", "/home/ssd", "/var/tmp", "/mnt/late"]

    def mount_full(mount: str) -> None:
        tokyo.ssh(f"mkdir -p {mount} && mount -t tmpfs -o size=4k tmpfs {mount} && echo >{mount}/full")

    def used() -> dict[str, float]:
        system = next_report(fleet, "tokyo").system
        return {disk.mount: disk.used for disk in system.disks if disk.mount in mounts} if system else {}

    for mount in mounts[:-1]:
        mount_full(mount)
    try:
        configure(fleet, "tokyo", report={"mounts": mounts})
        tokyo.ssh("systemctl restart vagus-agent")
        mount_full(mounts[-1])
        polling.until(lambda: used() == dict.fromkeys(mounts, 1.0), used)
    finally:
        configure(fleet, "tokyo")
        tokyo.ssh(f"umount --lazy {' '.join(reversed(mounts))}; systemctl restart vagus-agent")
    for host in fleet.values():
        wait_until_healthy(host)


def test_agent_can_fail_over_inside_the_systemd_sandbox(fleet: Hosts) -> None:
    tokyo, vps = fleet["tokyo"], fleet["vps"]
    fleet.cut("overlay", "tokyo", "vps")
    try:
        lookups = f"ip route get {vps.service}; ip -6 route get {vps.service6}"
        until(tokyo, lambda: tokyo.run(["sh", "-c", lookups]).stdout.count("dev wg0 ") == 2)
    finally:
        fleet.restore_links()
    for host in fleet.values():
        wait_until_healthy(host)
    assert wording.CONNTRACK_FAILED not in journal(tokyo)
    assert "not permitted" not in journal(tokyo)


def test_reloading_the_agent_applies_valid_settings_and_rejects_invalid_ones(fleet: Hosts) -> None:
    tokyo = fleet["tokyo"]
    pid = unit_property(tokyo, "MainPID")
    with monitor_routes(tokyo) as route_changes:
        configure(fleet, "tokyo", site="Shibuya")
        tokyo.ssh("systemctl reload vagus-agent")
        until(tokyo, lambda: f"{wording.RELOADED}; changed: site" in journal(tokyo))
        configure(fleet, "tokyo", nonsense=1)
        assert tokyo.ssh("systemctl reload vagus-agent", check=False).returncode != 0
        assert "nonsense: unknown key" in journal(tokyo)
        configure(fleet, "tokyo")
        tokyo.ssh("systemctl reload vagus-agent")
        until(tokyo, lambda: journal(tokyo).count(f"{wording.RELOADED}; changed: site") == 2)
        assert route_changes() == ""
    assert unit_property(tokyo, "ActiveState") == "active"
    assert unit_property(tokyo, "MainPID") == pid
    assert status(tokyo).startswith("2 of 2 links up")


FETCH_FLEET = """
import urllib.request
token = open("/var/lib/vagus-controller/token").read().strip()
url = "http://127.0.0.1:8118/api/v1/fleet"
request = urllib.request.Request(url, headers={"Authorization": "Bearer " + token})
print(urllib.request.urlopen(request, timeout=10).read().decode())
"""


def test_reloading_the_controller_applies_valid_settings_and_rejects_invalid_ones(fleet: Hosts) -> None:
    vps = fleet["vps"]

    def view() -> dict[str, Any]:
        return dict(json.loads(vps.ssh(["python3", "-I", "-c", FETCH_FLEET]).stdout))

    assert {node["name"] for node in view()["nodes"]} == set(NAMES)
    pid = unit_property(vps, "MainPID", "vagus-controller")
    for mode in ("recommend", "auto"):
        manual_install.configure_controller(vps, KEY, list(NAMES), failover={"mode": mode})
        vps.ssh("systemctl reload vagus-controller")
        until(vps, lambda mode=mode: view()["mode"] == mode)
    manual_install.configure_controller(vps, KEY, list(NAMES), failover={"mode": "perhaps"})
    assert vps.ssh("systemctl reload vagus-controller", check=False).returncode != 0
    assert 'failover.mode: must be one of "auto", "recommend"' in journal(vps, "vagus-controller")
    manual_install.configure_controller(vps, KEY, list(NAMES))
    assert unit_property(vps, "MainPID", "vagus-controller") == pid
    assert unit_property(vps, "ActiveState", "vagus-controller") == "active"


def test_watchdog_restarts_frozen_agent_without_losing_packets(fleet: Hosts) -> None:
    tokyo, vps = fleet["tokyo"], fleet["vps"]
    dropin = "/etc/systemd/system/vagus-agent.service.d/patience.conf"
    tokyo.write(dropin, "[Service]\nWatchdogSec=3s\n")
    tokyo.ssh("systemctl daemon-reload && systemctl restart vagus-agent")
    wait_until_healthy(tokyo)
    fleet.cut("overlay", "tokyo", "vps")
    try:
        # Wait for the failover to the backup, so that the restarted agent has an existing route to take over.
        until(tokyo, lambda: "on another path: vps" in status(tokyo))
        until(vps, lambda: "on another path: tokyo" in status(vps))
        before, routes = unit_property(tokyo, "MainPID"), tokyo.run(["ip", "route", "show", "table", "5180"]).stdout
        assert "metric 10 " in routes
        restarts = int(unit_property(tokyo, "NRestarts"))
        with monitor_routes(tokyo) as route_changes:
            tokyo.ssh("systemctl kill --kill-whom=main -s STOP vagus-agent")
            pings = tokyo.ping(vps.service, count=400, interval_s=0.05, timeout_s=3.0, source=tokyo.service)
            until(
                tokyo,
                lambda: (
                    unit_property(tokyo, "MainPID") not in (before, "0") and status(tokyo).startswith("1 of 2 links up")
                ),
            )
            assert route_changes() == "", "the agent must not change routes that are already correct"
        assert pings.answered == 400, pings.errors
        assert int(unit_property(tokyo, "NRestarts")) == restarts + 1
        assert "Watchdog timeout" in tokyo.ssh("journalctl -u vagus-agent --no-pager").stdout
        # The journal must contain a traceback that shows where the agent hung.
        assert "Fatal Python error: Aborted" in journal(tokyo)
        assert tokyo.run(["ip", "route", "show", "table", "5180"]).stdout == routes
        assert "on another path: vps" in status(tokyo)
    finally:
        fleet.restore_links()
        tokyo.ssh(f"rm {dropin} && systemctl daemon-reload && systemctl restart vagus-agent")
    for host in fleet.values():
        wait_until_healthy(host)


def test_systemd_restarts_the_agent_after_a_crash_but_not_after_a_settings_error(fleet: Hosts) -> None:
    tokyo = fleet["tokyo"]
    before = unit_property(tokyo, "MainPID")
    tokyo.ssh("systemctl kill --kill-whom=main -s SEGV vagus-agent")
    until(
        tokyo,
        lambda: (
            unit_property(tokyo, "MainPID") not in (before, "0") and unit_property(tokyo, "ActiveState") == "active"
        ),
    )
    configure(fleet, "tokyo", nonsense=1)
    tokyo.ssh("systemctl restart vagus-agent", check=False)
    until(tokyo, lambda: unit_property(tokyo, "ActiveState") == "failed")
    assert unit_property(tokyo, "ExecMainStatus") == "2"
    assert "Traceback" not in journal(tokyo)
    configure(fleet, "tokyo")
    tokyo.ssh("systemctl restart vagus-agent")
    wait_until_healthy(tokyo)


def test_agent_starts_by_itself_after_reboot(fleet: Hosts) -> None:
    tokyo = fleet["tokyo"]
    tokyo.reboot()
    wait_until_healthy(tokyo)
    # An earlier test may have left the pair on its backup, so wait for the failback.
    until(tokyo, lambda: "dev tailscale0" in tokyo.run(["ip", "route", "get", fleet["vps"].service]).stdout)
