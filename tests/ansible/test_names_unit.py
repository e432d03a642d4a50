"""Tests vagus-names.service in its sandbox on a booted host, with a stand-in for tailscaled's LocalAPI."""

from __future__ import annotations

import json

import pytest

import manual_install
from support.sources import REPOSITORY
from vagus_lab.polling import until

DOMAIN, NAS = "tail0000.ts.net", "100.64.0.7"
USER_LINES = "127.0.0.1 localhost\n"
LOCALAPI = """
import http.server, pathlib, socketserver
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.wfile.write(b"HTTP/1.0 200 OK\\r\\n\\r\\n" + pathlib.Path("/root", self.path.split("/")[-1]).read_bytes())
        with open("/run/requests", "a") as log:
            print(self.path, file=log)
socketserver.UnixStreamServer("/run/localapi.sock", Handler).serve_forever()
"""
# Like dnsmasq, this program listens on a dual-stack socket, and reads the hosts file at its start and on SIGHUP.
DNS_SERVER = """#!/usr/bin/python3
import pathlib, signal, socket
def load(*_):
    pathlib.Path("/run/dns/served").write_text(pathlib.Path("/etc/hosts").read_text())
signal.signal(signal.SIGHUP, load)
load()
server = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
server.bind(("::", 53))
server.recv(1)
"""
DNS_UNIT = """[Service]
ExecStart=/usr/local/bin/dnsmasq
User=nobody
AmbientCapabilities=CAP_NET_BIND_SERVICE
RuntimeDirectory=dns
"""
PLACES = {
    "on the host": "",
    "in a container that shares the file": "NetworkNamespacePath=/run/netns/container\nBindReadOnlyPaths=/etc/hosts\n",
    "in a container with a copy": "BindReadOnlyPaths=/var/lib/copied-hosts:/etc/hosts\n",
}


def name_the_nas(host, name):
    def device(name, address):
        return {"DNSName": f"{name}.{DOMAIN}.", "TailscaleIPs": [address], "Online": True}

    status = {
        "BackendState": "Running",
        "CurrentTailnet": {"MagicDNSSuffix": DOMAIN, "MagicDNSEnabled": True},
        "Self": device("pi", "100.64.0.1"),
        "Peer": {"1": device(name, NAS)},
    }
    host.write("/root/status", json.dumps(status))


def read(host, path="/etc/hosts"):
    return host.ssh(["cat", path], check=False).stdout


def resolves(host, name):
    return NAS in host.ssh(["getent", "-s", "files", "hosts", name], check=False).stdout


@pytest.fixture(scope="module")
def installed(booted):
    host = booted("pi")["pi"]
    manual_install.install(host, "agent")
    host.ssh(
        "cd /opt/vagus/current; python3 -m venv --without-pip .; "
        "echo /opt/vagus/current/lib > $(echo lib/python3*/site-packages)/vagus.pth"
    )
    unit = (REPOSITORY / "agent/vagus_agent/examples/vagus-names.service").read_text()
    host.write("/etc/systemd/system/vagus-names.service", unit)
    host.write("/etc/vagus/agent.toml", '[tailscale]\nsocket = "/run/localapi.sock"\n')
    host.write("/root/prefs", '{"CorpDNS": true}')
    host.write("/root/localapi.py", LOCALAPI)
    host.write("/usr/local/bin/dnsmasq", DNS_SERVER, "0755")
    host.ssh(f"systemctl daemon-reload; systemd-run python3 /root/localapi.py; ip route add {NAS} dev lo table 5180")
    until(lambda: not host.ssh("test -S /run/localapi.sock", check=False).returncode, host.logs)
    return host


@pytest.fixture
def host(installed):
    name_the_nas(installed, "nas")
    installed.write("/etc/hosts", USER_LINES)
    installed.write("/etc/resolv.conf", f"nameserver 127.0.0.9\nsearch {DOMAIN}\n")
    installed.ssh("rm -rf /var/lib/vagus-names /run/requests; systemctl start vagus-names")
    assert resolves(installed, "nas")
    yield installed
    installed.ssh("systemctl stop vagus-names")


def test_only_a_shell_stays_in_memory_and_a_rename_is_followed_without_an_agent(host):
    program = "readlink /proc/$(systemctl show -P MainPID vagus-names)/exe"
    until(lambda: host.ssh(program).stdout.strip().endswith("/bash"), host.logs)
    # Wait for the first run and the two that follow it, so that the periodic run has to find the new name.
    until(lambda: read(host, "/run/requests").count("prefs") >= 3, host.logs, every_s=1.0)
    name_the_nas(host, "storage")
    until(lambda: resolves(host, "storage"), host.logs, 300, every_s=2.0)
    assert not resolves(host, "nas")
    # The shell relies on such a link to see that the agent runs.
    host.ssh("test -L /run/systemd/units/invocation:vagus-names.service")
    assert host.ssh("systemctl show -P NRestarts vagus-names").stdout.strip() == "0"


@pytest.mark.parametrize("options", PLACES.values(), ids=PLACES)
def test_dns_server_that_is_installed_later_drops_the_names_and_gets_none_at_its_next_start(host, options):
    host.write("/etc/systemd/system/dns.service", DNS_UNIT + options)
    host.ssh("cp /etc/hosts /var/lib/copied-hosts")
    host.ssh("ip netns add container; systemctl daemon-reload; systemctl start dns")
    try:
        until(lambda: (served := read(host, "/run/dns/served")) and NAS not in served, host.logs, every_s=0.5)
    finally:
        host.ssh("systemctl stop dns; ip netns delete container")
    host.ssh("systemctl restart vagus-names")
    assert NAS not in read(host)


def test_no_appended_line_is_lost_while_the_unit_starts_and_stops(host):
    append = 'for n in $(seq 600); do echo "192.168.1.1 camera$n" >> /etc/hosts; sleep 0.02; done'
    host.ssh(f"({append}) & for n in $(seq 6); do systemctl restart vagus-names; sleep 1; done; wait")
    host.ssh("systemctl restart vagus-names")
    assert resolves(host, "nas")
    host.ssh("systemctl stop vagus-names")
    assert sorted(read(host).splitlines()[1:]) == sorted(f"192.168.1.1 camera{n}" for n in range(1, 601))


def test_names_go_when_the_release_breaks_and_return_when_it_is_repaired(host):
    host.ssh("mv /opt/vagus/current /opt/vagus/away; echo '192.0.2.7 printer' >> /etc/hosts")
    try:
        until(lambda: read(host) == f"{USER_LINES}192.0.2.7 printer\n", host.logs, every_s=0.5)
    finally:
        host.ssh("mv /opt/vagus/away /opt/vagus/current")
    until(lambda: resolves(host, "nas"), host.logs, every_s=0.5)
