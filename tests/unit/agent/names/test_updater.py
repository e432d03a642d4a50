"""Tests what vagus-names writes to the hosts file, with a fake tailscaled."""

from __future__ import annotations

import json
import re
import shlex
import subprocess

import pytest

from sources import REPOSITORY
from vagus_agent.config import TailscaleConfig
from vagus_agent.names import hosts
from vagus_agent.names.updater import HostsUpdater

DOMAIN, VPS = "tail0000.ts.net", "100.64.0.1"
RESOLVER = hosts.LocalResolver((DOMAIN, "lan"), "pi")
USER_LINES = b"127.0.0.1 localhost\r\n127.0.1.1\tpi # K\xfcche \x85\n"


def device(name, address):
    return {"DNSName": f"{name}.", "TailscaleIPs": ["fd7a:115c:a1e0::9", address], "Online": True}


class Machine:
    def __init__(self, folder):
        self.file = folder / "hosts"
        self.file.write_bytes(USER_LINES)
        self.prefs = {"CorpDNS": True}
        self.status = {
            "BackendState": "Running",
            "CurrentTailnet": {"MagicDNSSuffix": DOMAIN, "MagicDNSEnabled": True},
            "Self": device(f"pi.{DOMAIN}", "100.64.0.2"),
            "Peer": {"1": device(f"vps.{DOMAIN}", VPS), "2": device(f"laptop.{DOMAIN}", "100.64.0.7")},
        }

    def names_of_vps(self, routed=(VPS,), resolver=RESOLVER):
        """Run a new updater once, as after a restart, and return the names that lead to the VPS."""
        updater = HostsUpdater(TailscaleConfig(socket=str(self.file.with_name("no.sock"))), self.file.parent, self.file)
        if self.status is not None:
            updater._get = lambda resource: json.dumps(getattr(self, resource)).encode()
        updater.update(routed, resolver)
        lines = [line.partition("#")[0].split() for line in self.file.read_text("latin-1").split("\n")]
        return [name for line in lines if line[:1] == [VPS] for name in line[1:]]


@pytest.fixture
def machine(tmp_path):
    machine = Machine(tmp_path)
    assert machine.names_of_vps() == [f"vps.{DOMAIN}", "vps"]
    return machine


def test_only_the_fleet_is_listed_and_an_unchanged_file_is_not_written(machine):
    before = machine.file.stat()
    machine.names_of_vps()
    assert (machine.file.stat().st_ino, machine.file.stat().st_mtime_ns) == (before.st_ino, before.st_mtime_ns)
    assert machine.file.read_bytes().startswith(USER_LINES)
    assert b"laptop" not in machine.file.read_bytes()


@pytest.mark.parametrize("status", [None, [], {"BackendState": "NoState"}, {"BackendState": "NeedsLogin"}])
def test_names_return_after_a_reboot_during_an_outage(machine, status):
    machine.status = status
    machine.file.write_bytes(USER_LINES.rstrip(b"\n"))
    assert machine.names_of_vps(routed=()) == [f"vps.{DOMAIN}", "vps"]


def test_rename_is_followed_without_an_agent(machine):
    machine.status["Peer"]["1"] = device(f"cloud.{DOMAIN}", VPS)
    assert machine.names_of_vps(routed=()) == [f"cloud.{DOMAIN}", "cloud"]


@pytest.mark.parametrize("name", ["deb.debian.org", f"a b.{DOMAIN}", f"x\n{VPS} y.{DOMAIN}", ""])
def test_name_that_is_not_a_plain_magicdns_name_is_left_out(machine, name):
    machine.status["Peer"]["1"] = device(name, VPS)
    assert machine.names_of_vps() == []


@pytest.mark.parametrize("where", ["node", "tailnet"])
def test_turning_magicdns_off_removes_all_names(machine, where):
    machine.prefs["CorpDNS"] = where != "node"
    machine.status["CurrentTailnet"]["MagicDNSEnabled"] = where != "tailnet"
    machine.names_of_vps()
    assert machine.file.read_bytes() == USER_LINES


def test_entry_that_the_user_adds_later_wins(machine):
    machine.file.write_bytes(machine.file.read_bytes() + b"203.0.113.7 VPS\n")
    assert machine.names_of_vps() == [f"vps.{DOMAIN}"]
    assert machine.file.read_bytes().startswith(USER_LINES + b"203.0.113.7 VPS\n")


@pytest.mark.parametrize(
    ("resolv_conf", "serves_dns", "names"),
    [
        (f"nameserver 127.0.0.53\nsearch lan {DOMAIN}\n", False, [f"vps.{DOMAIN}"]),
        ("nameserver 192.168.1.1\n", False, []),
        (f"search {DOMAIN}\n", True, []),
    ],
    ids=["LAN comes first", "MagicDNS is not in use", "Pi-hole"],
)
def test_name_that_could_change_an_answer_is_listed_only_in_an_outage(machine, resolv_conf, serves_dns, names):
    resolver = hosts.LocalResolver(hosts.search_domains(resolv_conf), "pi", serves_dns)
    assert machine.names_of_vps(resolver=resolver) == names
    assert hosts.protects(machine.file.read_text("latin-1"), [f"vps.{DOMAIN}"])
    machine.status = None
    assert machine.names_of_vps(resolver=resolver) == [f"vps.{DOMAIN}", "vps"]


def test_stopping_the_unit_restores_the_file(machine):
    unit = (REPOSITORY / "agent/vagus_agent/examples/vagus-names.service").read_text().replace("\\\n", " ")
    [command] = re.findall(r"^ExecStopPost=-(.*)", unit, re.MULTILINE)
    subprocess.run(shlex.split(command.replace("$$", "$").replace("/etc/hosts", str(machine.file))), check=True)
    assert machine.file.read_bytes() == USER_LINES
