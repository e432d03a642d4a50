"""Tests that no name is listed on a machine whose DNS server would pass it on."""

from __future__ import annotations

import os
import signal

import pytest

from support.access_samples import settings
from unit.agent.names.machine import BOTH, USER_LINES
from vagus_agent.failover.unprotected import findings
from vagus_agent.names.dns_servers import FORGET_AFTER_S

CONTAINER = {"/": ("0:40", "/")}


@pytest.fixture(autouse=True)
def signals(monkeypatch):
    sent = []
    monkeypatch.setattr(os, "kill", lambda *arguments: sent.append(arguments))
    return sent


@pytest.mark.parametrize("address", ["0.0.0.0", "192.168.1.127", "::", "fd00::53", "::ffff:192.168.1.2"])
def test_server_gets_no_names_even_in_an_outage_and_the_forecast_reports_it(machine, address):
    machine.add_process(7, "named")
    machine.listen(7, address)
    assert machine.names_of_vps() == []
    finding = machine.findings()["names-unprotected"]
    assert finding.ports == (53,)
    assert "vagus-names" not in findings.describe(settings(), finding).remedy
    machine.status = None
    assert machine.names_of_vps() == []


@pytest.mark.parametrize("address", ["127.0.0.53", "::1", "::ffff:127.0.0.1"])
def test_local_cache_is_not_a_server(machine, address):
    machine.add_process(7, "dnsmasq")
    machine.listen(7, address)
    assert machine.names_of_vps() == BOTH


@pytest.mark.parametrize("name", ["dnsmasq.conf", "pihole"])
def test_installed_server_counts_before_its_first_start(machine, name):
    (machine.root / "etc" / name).touch()
    assert machine.names_of_vps() == []


def test_server_counts_at_boot_and_until_it_has_been_gone_for_a_day(machine):
    machine.add_process(7)
    machine.listen(7, "::")
    machine.names_of_vps()
    machine.listen(7)
    machine.names_of_vps()
    machine.now += FORGET_AFTER_S
    assert machine.names_at_boot() == []
    machine.now += FORGET_AFTER_S - 1
    assert machine.names_of_vps() == []
    machine.now += 1
    assert machine.names_of_vps() == BOTH


@pytest.mark.parametrize(
    ("mounts", "names"),
    [
        ({"/etc/hosts": ("8:2", "{root}/etc/hosts")}, []),
        ({"/etc/hosts": ("8:2", "{root}/etc/hosts//deleted")}, []),
        ({"/etc": ("8:2", "{root}/etc")}, []),
        ({"/": ("8:2", "/")}, []),
        ({"/etc/hosts": ("0:25", "/containers/storage/overlay-containers/1f/userdata/hosts")}, []),
        ({"/etc/hosts": ("8:2", "/var/lib/kubelet/pods/1f/etc-hosts"), "/host": ("8:2", "/")}, BOTH),
        ({}, BOTH),
    ],
    ids=["file", "replaced file", "folder", "only a network namespace", "Podman", "CoreDNS in a pod", "own root"],
)
def test_server_in_a_container_counts_if_it_shares_the_file(machine, mounts, names):
    mounts = {target: (disk, source.format(root=machine.root)) for target, (disk, source) in mounts.items()}
    machine.add_process(7, "dnsmasq", CONTAINER | mounts, own_network=True)
    machine.listen(7, "0.0.0.0")
    assert machine.names_of_vps() == names


def test_dnsmasq_that_starts_after_the_names_were_listed_is_reloaded_once(machine, signals):
    machine.add_process(6, "sshd")
    assert machine.names_of_vps() == BOTH
    machine.add_process(7, "dnsmasq")
    machine.listen(7, "0.0.0.0")
    assert machine.names_of_vps() == machine.names_of_vps() == []
    assert signals == [(7, signal.SIGHUP)]


def test_names_are_removed_from_the_copy_that_docker_made_for_a_new_server(machine, signals):
    machine.names_of_vps()
    copies = {7: machine.root / "copy-of-pihole", 8: machine.root / "copy-of-another"}
    for (pid, copy), name in zip(copies.items(), ("pihole-FTL", "nginx"), strict=True):
        copy.write_bytes(machine.file.read_bytes())
        machine.add_process(pid, name, CONTAINER | {"/etc/hosts": ("8:2", str(copy))})
    machine.listen(7, "0.0.0.0")
    assert machine.names_of_vps() == []
    assert [copy.read_bytes() == USER_LINES for copy in copies.values()] == [True, False]
    assert signals == [(7, signal.SIGHUP)]
