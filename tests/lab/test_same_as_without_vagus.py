"""Tests that programs receive the same over real Tailscale with vagus as without it, also when vagus is broken.

The tests share one fleet, and run in order.
"""

from __future__ import annotations

import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from vagus_lab.copies import copies_match, copy_reports
from vagus_lab.fleet import CONTROLLER, HistorySince, until, until_healthy, until_settled
from vagus_lab.harness.routers import uplink_script
from vagus_lab.harness.services import command
from vagus_lab.tailscale import traffic_mix
from vagus_lab.tailscale.cluster import ClusterLab

# These tests run alone, because a busy machine loses datagrams even without vagus.
pytestmark = pytest.mark.alone

# a2 is on the sender's LAN, and b1 is 80 ms away.
SENDER, SERVERS = "a1", ("a2", "b1")
DATAGRAMS = sum(
    shape.bursts * shape.burst_size for shape in traffic_mix.SHAPES.values() if shape.kind.name == "SOCK_DGRAM"
)


def exchange(lab, run):
    """Send the mix to each server. Return how often each message reached the server, and each answer the sender."""

    def count(text):
        return Counter(line.removeprefix(run) for line in text.splitlines() if line.startswith(run))

    def with_server(name):
        argv = [sys.executable, "-I", traffic_mix.__file__, "send", lab[name].overlay, run]
        answers, log = lab[SENDER].run(argv, timeout_s=120).stdout, lab[name].processes["mix"].log
        until(lambda: len(count(log.read_text())) == DATAGRAMS, lambda: f"{DATAGRAMS} datagrams at {name} in {log}")
        return count(log.read_text()), count(answers)

    with ThreadPoolExecutor() as pool:
        return list(pool.map(with_server, SERVERS))


def serve(lab, name):
    if running := lab[name].processes.get("mix"):
        running.stop()
    lab[name].python(traffic_mix.__file__, "serve", name="mix")
    until(lambda: lab[name].is_listening(traffic_mix.BOUND), "the servers listen")
    until_tailscale_is_direct(lab, name)


def until_tailscale_is_direct(lab, name):
    until(
        lambda: not lab.tailscale(lab[SENDER], "ping", lab[name].overlay, check=False).returncode,
        "Tailscale connects directly",
    )


def move_to_backup(lab, *names):
    until_healthy(lab)
    for name in names:
        lab.cut("overlay", SENDER, name)
    until_settled(lab, "backup", [(SENDER, name) for name in names])


def until_back_on_tailscale(lab, *names):
    def routes():
        ends = [pair for name in names for pair in ((SENDER, name), (name, SENDER))]
        return [lab[a].run(["ip", "route", "get", lab[b].service], check=False).stdout for a, b in ends]

    until(lambda: all("tailscale0" in route for route in routes()), routes)
    for name in names:
        until_tailscale_is_direct(lab, name)


@pytest.fixture(scope="module")
def lab():
    with ClusterLab([], etcd=False, controller=CONTROLLER) as lab:
        lab.start_cluster()
        for name in SERVERS:
            serve(lab, name)
        yield lab


@pytest.fixture(scope="module")
def without_vagus(lab):
    """Return what the programs receive before vagus is installed, and then install it."""
    received = exchange(lab, "before")
    lab.start_broker()
    lab.start_controller()
    lab.start_agents()
    until_healthy(lab)
    return received


def test_healthy_fleet(lab, without_vagus):
    until(
        lambda: all(copies_match(copy_reports(lab), SENDER, name, {}) for name in SERVERS),
        lambda: copy_reports(lab),
    )
    history = HistorySince(lab)
    assert exchange(lab, "healthy") == without_vagus
    assert not history.moves()


def test_agents_that_crash_or_hang_and_leave_their_copy_rules_behind(lab, without_vagus):
    crashed, frozen = (lab[name].processes["agent"] for name in SERVERS)
    crashed.kill()
    frozen.freeze()
    assert exchange(lab, "crashed") == without_vagus
    frozen.kill()
    lab.start_agents(*SERVERS)


def test_vps_with_a_new_public_address(lab, without_vagus):
    until_healthy(lab)
    vps, address = lab["vps"], "198.18.0.99"
    vps.run(["sh", "-ec", f"ip -4 address flush dev wan0\n{uplink_script(address, vps.underlay6)}"])
    assert exchange(lab, "renumbered") == without_vagus

    def endpoints():
        return [host.run(["wg", "show", lab.interfaces["backup"], "endpoints"]).stdout for host in lab.others(vps)]

    until(lambda: all(address in text for text in endpoints()), endpoints)
    until_healthy(lab)


def test_agents_that_stop_on_the_backup_and_cannot_start_again(lab, without_vagus):
    move_to_backup(lab, *SERVERS)
    units = []
    for host in map(lab.__getitem__, (SENDER, *SERVERS)):
        host.processes["agent"].stop()
        (invalid := host.directory / "invalid.toml").write_text("fleet = \n")
        # The lab has no systemd, so start the command that vagus-fallback.service would run.
        units.append(host.spawn([*command("vagus-agent"), "fall-back", "--config", str(invalid)], name="fall-back"))
    # Restart tailscaled. It rebuilds its firewall rules without vagus' exception, so they drop the backup's packets.
    lab[SENDER].processes["tailscaled"].stop()
    lab.start_tailscaled(lab[SENDER])
    lab.restore("overlay")
    until_back_on_tailscale(lab, *SERVERS)
    assert exchange(lab, "stopped") == without_vagus
    until(lambda: not any(unit.alive for unit in units), "the commands end by themselves")
    lab.start_agents(SENDER, *SERVERS)


def test_node_that_is_uninstalled_on_the_backup(lab, without_vagus):
    move_to_backup(lab, "a2")
    lab["a2"].processes["agent"].stop()
    lab.restore("overlay")
    lab.uninstall(lab["a2"])
    until_back_on_tailscale(lab, "a2")
    assert exchange(lab, "uninstalled") == without_vagus


def test_node_with_a_new_tailscale_address(lab, without_vagus):
    lab.log_in_anew(lab["b1"])
    until_settled(lab, "backup", [(SENDER, "b1")])
    serve(lab, "b1")
    assert exchange(lab, "relogin") == without_vagus
