"""Tests the booted test hosts themselves: how they behave, and that they leave nothing behind however a run ends."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest
import yaml

from hosts import Hosts, cgroup_roots, inventory, sweep
from snapshot import differences
from vagus_lab.polling import until


@pytest.fixture(scope="module")
def pair(booted: Callable[..., Hosts]) -> Hosts:
    return booted("tokyo", "austin")


def test_host_boots_systemd_and_answers_ssh(pair: Hosts) -> None:
    for name, host in pair.items():
        assert host.ssh("hostname; cat /proc/1/comm").stdout.split() == [name, "systemd"]
        assert host.ssh("systemctl --failed --plain --no-legend").stdout == ""
        assert host.ssh("systemctl is-system-running").stdout.strip() == "running"
    assert pair["tokyo"].ssh("exit 3", check=False).returncode == 3


def test_hosts_reach_each_other_but_not_the_real_internet(pair: Hosts) -> None:
    tokyo, austin = pair["tokyo"], pair["austin"]
    assert tokyo.ping(austin.underlay).answered == 3
    assert tokyo.ping(austin.overlay, timeout_s=6).answered == 3
    # The hosts' gateway is the simulated internet, which has no gateway of its own.
    assert pair.run(["sh", "-ec", "ip route show default; ip -6 route show default"]).stdout == ""
    assert tokyo.ssh("cat /run/tailscale/no-such", check=False).returncode == 1
    script = "import socket; s = socket.socket(socket.AF_UNIX); s.connect('/run/tailscale/tailscaled.sock');"
    script += "s.sendall(b'GET /localapi/v0/status HTTP/1.1\\r\\nHost: local-tailscaled.sock\\r\\n\\r\\n');"
    script += "print(s.makefile().read())"
    assert '"BackendState": "Running"' in tokyo.ssh(["python3", "-c", script]).stdout


def test_packages_can_be_installed_without_the_internet(pair: Hosts) -> None:
    pair["austin"].ssh("DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends mosquitto")
    assert pair["austin"].ssh("systemctl is-active mosquitto").stdout.strip() == "active"


def test_rebooted_host_keeps_its_files_but_loses_its_kernel_state(pair: Hosts) -> None:
    host = pair["tokyo"]
    boot = host.ssh("cat /proc/sys/kernel/random/boot_id; ip addr add 10.118.0.1/32 dev lo; touch /root/kept").stdout
    host.reboot()
    now = host.ssh("cat /proc/sys/kernel/random/boot_id; ls /root; ip -o addr show dev lo").stdout
    assert boot.strip() not in now
    assert "kept" in now
    assert "10.118.0.1" not in now
    host.power_cut()
    host.boot()
    assert "kept" in host.ssh("ls /root").stdout
    assert host.ping(pair["austin"].overlay, timeout_s=10).answered == 3


# Each case is (command, command that undoes it, snapshot sections in which the change must appear).
CHANGES = (
    ("echo x > /opt/left; mkdir -p /opt/dir", "rm -r /opt/left /opt/dir", {"files"}),
    ("cp -p /etc/issue /root/i; echo x >> /etc/issue", "cp -p /root/i /etc/issue; rm /root/i", {"files"}),
    ("mv /etc/issue.net /opt", "mv /opt/issue.net /etc", {"files"}),
    ("useradd -r left", "userdel left", {"users", "groups", "files"}),
    ("ip rule add pref 5180 lookup 5180 proto 118", "ip rule del pref 5180", {"rules"}),
    ("ip -6 rule add pref 5180 lookup 5180", "ip -6 rule del pref 5180", {"rules"}),
    ("ip route add unreachable 10.9.9.9 table 5180", "ip route flush table 5180", {"routes"}),
    ("ip -6 route add unreachable fd99:9::9 table 5180", "ip -6 route flush table 5180", {"routes"}),
    ("ip addr add 10.118.0.77/32 dev lo", "ip addr del 10.118.0.77/32 dev lo", {"links", "routes"}),
    ("sysctl -qw net.ipv4.conf.all.rp_filter=1", "sysctl -qw net.ipv4.conf.all.rp_filter={rp}", {"kernel"}),
    ("nft add table inet left", "nft delete table inet left", {"kernel"}),
    ("mkdir /run/left", "rmdir /run/left", {"run"}),
    (
        "printf '[Service]\\nExecStart=sleep 100\\n' >/etc/systemd/system/left.service;"
        "systemctl daemon-reload; systemctl start left",
        "systemctl stop left; rm /etc/systemd/system/left.service; systemctl daemon-reload",
        {"units", "files"},
    ),
)


def test_comparing_two_snapshots_of_a_host_shows_exactly_what_changed(pair: Hosts) -> None:
    host = pair["tokyo"]
    rp = host.ssh("sysctl -n net.ipv4.conf.all.rp_filter").stdout.strip()
    before = host.snapshot()
    assert differences(before, host.snapshot()) == []
    for do, undo, sections in CHANGES:
        host.ssh(do)
        changes = differences(before, host.snapshot())
        assert {line.partition(":")[0] for line in changes} == sections, (do, changes)
        host.ssh(undo.format(rp=rp))
        assert differences(before, host.snapshot()) == [], undo


def test_generated_inventory_lists_the_hosts_with_their_groups_and_variables(pair: Hosts) -> None:
    path = inventory(pair, {"vagus_nodes": ["tokyo"]}, {"vagus_fleet": "x"}, {"tokyo": {"vagus_site": "y"}})
    written = yaml.safe_load(path.read_text())["all"]
    assert written["hosts"]["tokyo"]["ansible_host"] == pair["tokyo"].address
    assert written["hosts"]["tokyo"]["vagus_site"] == "y"
    assert (written["vars"], written["children"]) == (
        {"vagus_fleet": "x"},
        {"vagus_nodes": {"hosts": {"tokyo": {}}}},
    )


_BOOT_AND_SLEEP = """
import sys, time
sys.path[:0] = sys.argv[1:]
from hosts import booted
with booted("tokyo") as hosts:
    print(hosts.dir, hosts["tokyo"].pid, flush=True)
    time.sleep(120)
"""


def run_processes(directory: Path) -> list[str]:
    """Return the processes in a test run's cgroups: each host's PID 1 and everything that it started."""
    pids: list[str] = []
    for root in cgroup_roots():
        for procs in (root / directory.name).glob("**/cgroup.procs"):
            # A login session's cgroup may disappear at any moment.
            with suppress(OSError):
                pids += procs.read_text().split()
    return pids


@pytest.mark.parametrize("signum", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_hosts_are_cleaned_up_when_test_process_is_killed(signum: signal.Signals) -> None:
    mounts = Path("/proc/mounts").read_text()
    paths = [str(Path(__file__).parents[1]), str(Path(__file__).parent)]
    argv = [sys.executable, "-c", _BOOT_AND_SLEEP, *paths]
    with subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as process:
        assert process.stdout is not None
        name, pid = process.stdout.readline().split()
        directory = Path(name)
        assert run_processes(directory)
        assert directory.name not in sweep()
        process.send_signal(signum)
        process.wait(60)
    until(lambda: not run_processes(directory), "the hosts' processes exit", 30)
    until(lambda: not os.path.exists(f"/proc/{pid}"), "the host's PID 1 exits", 30)
    if signum == signal.SIGKILL:
        sweep()
    until(lambda: not directory.exists(), "the hosts' directory is deleted", 30)
    assert not [root for root in cgroup_roots() if (root / directory.name).exists()]
    assert Path("/proc/mounts").read_text() == mounts
