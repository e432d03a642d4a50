"""Healthy home servers with Debian 12 and 13 raise no alarm during a boot and an `apt upgrade`.

`home_server.py` lists their packages. The tests share the hosts and must run in order. All waiting times are the
defaults.

Some units fail on these hosts, and must cause no alarm:

- smartmontools, and systemd-remount-fs on Debian 13, fail for the same reason as on a Pi with an overlay root.
- openipmi and nvmf-autoconnect cannot load their kernel modules. On a Pi, the hardware or the module is missing.
- run-rpc_pipefs.mount fails only in a container whose kernel has no NFS modules loaded.

A container cannot cover everything. No NFS share is mounted, Docker has no image to run, and the overlay root does not
come from an initramfs. The load and the uptime belong to the machine that runs the tests, so load spikes are turned
off, and vagus does not allow its usual three minutes after a boot.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

from base_root import SUITES
from home_server import NEWER, HomeServer, upgrades
from hosts import HostPlacement, Hosts
from monitored_host import MonitoredHost, build_release

# Seconds in which a fault from the boot would be notified: one poll of systemd, the hold time, and a margin.
QUIET_S = 180
DAEMONS = ("prometheus-node-exporter", "docker", "containerd", "smbd", "nmbd", "systemd-resolved", "avahi-daemon")
OTHER_SERVICES = ("rpcbind", "nfs-client.target", "unattended-upgrades", "cloud-final", "cron")

Servers = list[MonitoredHost]


def on_all(servers: Servers, action: Callable[[MonitoredHost], object]) -> None:
    with ThreadPoolExecutor() as pool:
        list(pool.map(action, servers))


@pytest.fixture(scope="module")
def servers(booted: Callable[..., Hosts], tmp_path_factory: pytest.TempPathFactory) -> Servers:
    release = build_release(tmp_path_factory.mktemp("dist"))
    placements = {
        suite: HostPlacement(f"10.99.0.{number}", f"fd99::{number}", host_type=HomeServer)
        for number, suite in enumerate(SUITES, 1)
    }
    hosts = booted(*SUITES, placements=placements, real_tailscale=True)
    servers = [MonitoredHost(hosts, suite, release) for suite in SUITES]
    on_all(servers, MonitoredHost.install)
    return servers


def assert_silent(server: MonitoredHost) -> None:
    state = server.run("systemctl --failed")
    print(state)  # noqa: T201
    assert (server.owner.notifications(), server.node()["health"]) == ([], []), state


def assert_running(server: MonitoredHost) -> None:
    services = (*DAEMONS, *OTHER_SERVICES)
    states = server.run(f"systemctl is-active {' '.join(services)} || true").split()
    assert dict(zip(services, states, strict=True)) == dict.fromkeys(services, "active")


def test_boot_and_daily_jobs_are_silent(servers: Servers) -> None:
    for server in servers:
        server.host.reboot()
    for server in servers:
        server.wait_for_report()
        for timer in json.loads(server.run("systemctl list-timers --output json")):
            server.run(f"systemctl start --no-block {timer['activates']}")
    time.sleep(QUIET_S)
    on_all(servers, assert_silent)


def test_servers_run_their_services_and_have_the_usual_harmless_failures(servers: Servers) -> None:
    for server in servers:
        assert_running(server)
        assert server.run("cloud-id; findmnt -no FSTYPE /").split() == ["nocloud", "overlay"]
        server.run("systemctl is-failed smartmontools")


def test_upgrade_is_silent(servers: Servers) -> None:
    def upgrade(server: MonitoredHost) -> None:
        show_pids = "systemctl show --value -p MainPID smbd prometheus-node-exporter systemd-resolved ssh"
        before = server.run(show_pids).split()
        server.run("apt-get update; DEBIAN_FRONTEND=noninteractive apt-get upgrade -y </dev/null")
        upgraded = server.run("dpkg-query --show").count(NEWER)
        assert upgraded == len(list(upgrades(server.host.name).glob("*.deb")))
        assert set(before).isdisjoint(server.run(show_pids).split())
        assert_running(server)
        assert_silent(server)

    on_all(servers, upgrade)


def test_real_fault_after_the_upgrade_is_the_only_notification(servers: Servers) -> None:
    """A failure from the upgrade began earlier, so its notification would not arrive after this one."""
    for server in servers:
        server.run("echo ARGS=--mistyped >/etc/default/prometheus-node-exporter")
        server.run("systemctl restart prometheus-node-exporter")
    for server in servers:
        alarm = server.owner.wait_for("prometheus-node-exporter.service failed")
        assert server.owner.notifications() == [alarm]
        assert [fault["subject"] for fault in server.node()["health"]] == ["prometheus-node-exporter.service"]
        # A restart loop takes longer to be notified, so make sure that none has begun.
        assert server.run("systemctl list-units --plain --no-legend --state auto-restart") == ""
