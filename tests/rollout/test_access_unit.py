"""Tests that vagus-access.service follows every load of the firewall, whenever that load happens.

A script stands in for `vagus-agent restore-access`, so that a test can decide when it exits. test_joining.py runs the
unit with the real command.
"""

from __future__ import annotations

import pytest

import hosts
from base_root import SUITES
from support.sources import REPOSITORY
from vagus_lab.polling import until

AGENT = "/opt/vagus/current/bin/vagus-agent"
RESTORE = """#!/bin/sh
nft add table inet vagus-access
while test -e /run/hold; do sleep 0.1; done
"""
# Like Debian's own file, this one begins by deleting every table.
FIREWALL = "flush ruleset\ntable inet host {\n}\n"
BROKEN_RELEASES = {
    "fails": "#!/bin/sh\nexit 1\n",
    "cannot start": "#!/missing\n",
    "hangs": "#!/bin/sh\nexec sleep infinity\n",
}


# The systemd versions of Debian 12 and 13 drop different reloads.
@pytest.fixture(scope="module", params=SUITES)
def installed(request):
    with hosts.booted("pi", suite=request.param) as fleet:
        host = fleet["pi"]
        unit = (REPOSITORY / "agent/vagus_agent/examples/vagus-access.service").read_text()
        host.write("/etc/systemd/system/vagus-access.service", unit)
        host.write("/etc/nftables.conf", FIREWALL)
        host.ssh("useradd --system vagus-agent; systemctl daemon-reload")
        yield host


@pytest.fixture
def host(installed):
    installed.write(AGENT, RESTORE, "0755")
    # reset-failed also resets systemd's limit of five starts in 10 s.
    installed.ssh("systemctl reset-failed; systemctl enable --now vagus-access")
    yield installed
    installed.ssh("rm -f /run/hold; systemctl stop nftables vagus-access; nft flush ruleset")


def has_table(host, name="vagus-access"):
    return f"table inet {name}" in host.ssh("nft list tables").stdout


def load_firewall(host, verb):
    host.ssh(f"systemctl {verb} nftables")
    until(lambda: has_table(host), host.logs)


@pytest.mark.sampled
@pytest.mark.parametrize("second", ["reload", "restart"])
@pytest.mark.parametrize("first", ["start", "reload", "restart"])
def test_rules_return_if_the_firewall_loads_again_before_the_restore_has_exited(host, first, second):
    if first != "start":
        load_firewall(host, "start")
        until(lambda: host.ssh("systemctl show -P SubState vagus-access").stdout == "exited\n", host.logs)
    host.ssh("touch /run/hold")
    load_firewall(host, first)
    host.ssh(f"systemctl {second} nftables; rm /run/hold")
    until(lambda: has_table(host), host.logs)


def test_rules_return_after_many_loads_in_a_row(host):
    load_firewall(host, "start")
    for count in range(2, 12):
        host.ssh(f"for _ in $(seq {count}); do systemctl reload nftables; done")
        until(lambda: has_table(host), host.logs)
    assert "vagus-access" not in host.ssh("systemctl --failed").stdout


def test_rules_return_after_the_firewall_loads_at_boot(host):
    host.ssh("systemctl enable nftables")
    host.reboot()
    host.ssh("systemctl disable nftables")
    until(lambda: has_table(host), host.logs)
    assert has_table(host, "host")


def test_unit_does_not_start_a_firewall_that_is_off(host):
    assert host.ssh("systemctl is-active nftables vagus-access", check=False).stdout == "inactive\ninactive\n"
    assert not has_table(host, "host")


@pytest.mark.parametrize("program", BROKEN_RELEASES.values(), ids=BROKEN_RELEASES)
def test_firewall_loads_with_a_broken_release_and_the_rules_return_after_a_rollback(host, program):
    host.write(AGENT, program, "0755")
    for verb in ("start", "reload", "restart"):
        host.ssh(f"nft flush ruleset; systemctl {verb} nftables")
        assert has_table(host, "host")
    host.write(AGENT, RESTORE, "0755")
    load_firewall(host, "reload")
