"""Tests reboot.yml on three etcd members, one of which runs the controller. The tests run in order."""

from __future__ import annotations

import itertools
import re
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from hosts import BootedHost, HostPlacement, Hosts
from playbook_fleet import PlaybookFleet, all_proven, build_release, flat_output
from support.ongoing import ongoing_incidents
from vagus_lab.harness.services import require_program
from vagus_lab.polling import until

NAMES = ("vps", "pi2", "pi3")
INBOX = "/var/tmp/inbox"
# As k3s does on a Pi, etcd starts long after the agent: later than a channel's wait for a missing member.
ETCD_DELAY_S = 80
ETCD_UNIT = """
[Unit]
After=network-online.target
[Service]
ExecStart=/bin/sh -c 'test -e /run/etcd-at-once || sleep {delay_s}; exec /usr/local/bin/etcd'
EnvironmentFile=/etc/default/etcd
Restart=always
[Install]
WantedBy=multi-user.target
"""
INBOX_SERVER = f"""
import http.server
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        with open("{INBOX}", "ab") as inbox:
            inbox.write(self.rfile.read(int(self.headers["content-length"])) + b"\\n")
        self.send_response(200)
        self.end_headers()
http.server.HTTPServer(("127.0.0.1", 8300), Handler).serve_forever()
"""
INBOX_UNIT = "[Service]\nExecStart=/usr/bin/python3 /root/inbox.py\n[Install]\nWantedBy=multi-user.target\n"
# All hosts share this machine's CPU and disk.
SHARED_FAULTS = ("cpu", "io", "memory", "oom", "etcd-disk", "/")


class HostWithUptime(BootedHost):
    """A host whose uptime starts at each boot, as on a real machine."""

    def _machine_command(self) -> list[str]:
        offset = str(1 - int(time.monotonic()))
        return ["unshare", "--time", "--boottime", offset, "--monotonic", offset, "--fork", *super()._machine_command()]


@pytest.fixture(scope="module")
def fleet(booted: Callable[..., Hosts], tmp_path_factory: pytest.TempPathFactory) -> PlaybookFleet:
    placements = {
        name: HostPlacement(f"10.118.0.{number}", f"fd76::{number}", host_type=HostWithUptime)
        for number, name in enumerate(NAMES, 1)
    }
    hosts = booted(*NAMES, placements=placements)
    fleet = PlaybookFleet(hosts, build_release(tmp_path_factory.mktemp("dist")), vps_is_node=True)
    for host in hosts.values():
        install_etcd(host, hosts)
    fleet.play("site.yml")
    for host in hosts.values():
        host.ssh("touch /run/etcd-at-once; systemctl start etcd")
    fleet.vps.write("/root/inbox.py", INBOX_SERVER)
    fleet.vps.write("/etc/systemd/system/inbox.service", INBOX_UNIT)
    fleet.vps.ssh(f"touch {INBOX}; systemctl enable --now inbox")
    for name in SHARED_FAULTS:
        fleet.vps.ssh(["vagusctl", "health", "ignore", name])
    fleet.until("/quorum", lambda quorum: quorum["verdict"]["state"] == "healthy", 120)
    wait_until_calm(fleet)
    fleet.vps.ssh("vagusctl notify add phone", input="json://127.0.0.1:8300\n")
    fleet.vps.ssh("vagusctl notify test phone")
    assert fleet.vps.ssh(f"cat {INBOX}; : >{INBOX}").stdout, "the channel must work"
    return fleet


def install_etcd(host: BootedHost, hosts: Hosts) -> None:
    """Install etcd as Debian's package does, so that vagus discovers it. It has the timers of k3s."""
    urls = {name: f"http://{each.service}:2380" for name, each in hosts.items()}
    settings = {
        "NAME": host.name,
        "DATA_DIR": "/var/lib/etcd",
        "LISTEN_PEER_URLS": urls[host.name],
        "INITIAL_ADVERTISE_PEER_URLS": urls[host.name],
        "INITIAL_CLUSTER": ",".join(f"{name}={url}" for name, url in urls.items()),
        "HEARTBEAT_INTERVAL": 500,
        "ELECTION_TIMEOUT": 5000,
    }
    host.copy(Path(require_program("etcd", "etcd-server")), "/usr/local/bin/etcd")
    host.write("/etc/default/etcd", "".join(f"ETCD_{name}={value}\n" for name, value in settings.items()))
    host.write("/etc/systemd/system/etcd.service", ETCD_UNIT.format(delay_s=ETCD_DELAY_S))
    host.ssh("systemctl enable etcd")


def wait_until_calm(fleet: PlaybookFleet) -> None:
    fleet.until("/links", all_proven, 120)
    fleet.until("/fleet", lambda view: not ongoing_incidents(view) and view["observer"]["state"] == "connected", 180)


@contextmanager
def firmware(hosts: Hosts) -> Iterator[list[str]]:
    """Power each host on again when it asks for a reboot. Yield the names of those hosts, in order."""
    rebooted, is_done = [], threading.Event()

    def watch() -> None:
        while not is_done.wait(0.5):
            for host in hosts.values():
                if not (machine := host.processes["machine"]).alive and machine.wait(1) == host.reboot_status:
                    rebooted.append(host.name)
                    host.power_cut()
                    host.boot()

    thread = threading.Thread(target=watch)
    thread.start()
    try:
        yield rebooted
    finally:
        is_done.set()
        thread.join()


def downtimes(host: BootedHost) -> list[tuple[float, float]]:
    """Return from when to when the host's member did not serve, as Unix times from its journal."""
    journal = host.ssh("journalctl -q -u etcd -o short-unix").stdout
    stops = map(float, re.findall(r"(?m)^(\S+) .*Stopping etcd", journal))
    starts = [float(at) for at in re.findall(r"(?m)^(\S+) .*ready to serve client requests", journal)]
    return [(stop, min(at for at in starts if at > stop)) for stop in stops]


def boot_ids(fleet: PlaybookFleet) -> list[str]:
    return [host.ssh("cat /proc/sys/kernel/random/boot_id").stdout for host in fleet.nodes]


def test_three_members_reboot_without_a_lost_quorum_or_a_message(fleet: PlaybookFleet) -> None:
    with firmware(fleet.hosts) as rebooted:
        fleet.play("reboot.yml")
    assert rebooted == ["pi2", "pi3", "vps"]
    periods = sorted(period for host in fleet.nodes for period in downtimes(host))
    assert len(periods) == 3
    assert all(back < next_stop for (_, back), (next_stop, _) in itertools.pairwise(periods)), periods
    wait_until_calm(fleet)
    fleet.until("/fleet", lambda view: not view["incidents"], 180)
    assert fleet.vps.ssh(f"cat {INBOX}").stdout == "", fleet.vps.ssh("vagusctl incidents --all").stdout


def test_no_member_reboots_while_another_is_stopped(fleet: PlaybookFleet) -> None:
    before = boot_ids(fleet)
    fleet.hosts["pi3"].ssh("systemctl stop etcd")
    assert fleet.vps.ssh("vagusctl may-reboot pi2", check=False).returncode == 1
    result = fleet.play("reboot.yml", "-e", "vagus_reboot_timeout_s=5", check=False)
    assert result.returncode != 0
    assert "etcd is not running on pi3" in flat_output(result)
    assert boot_ids(fleet) == before


def test_uninstalled_member_gets_the_command_that_removes_it(fleet: PlaybookFleet) -> None:
    fleet.hosts["pi3"].ssh("systemctl disable --now etcd; rm /etc/default/etcd; vagus-agent discover")
    command = until(
        lambda: re.search(r"`etcdctl (member remove \w+)`", fleet.vps.ssh("vagusctl status").stdout),
        lambda: fleet.vps.ssh("vagusctl status").stdout,
        every_s=2,
    )
    fleet.vps.run([require_program("etcdctl", "etcd-client"), *command[1].split()])
    fleet.until("/quorum", lambda quorum: quorum["voters"] == 2)
