"""Tests a fleet in the middle of an upgrade, in which some nodes still run an earlier release."""

from __future__ import annotations

import contextlib
import os
import time

import pytest

from lab.copies import assert_arrives, assert_blocked, copies_of, frozen
from playbook_fleet import extract_source
from vagus_lab.fleet import fleet, until, until_healthy, until_settled
from vagus_lab.harness import TcpStream, UdpStream
from vagus_lab.tailscale.reference import ReferenceLab

COMMITS = {
    "0.3.0": "e7067cb60534",
    "0.4.0": "909896fe3c26",
    "0.5.0": "69275031a091",
    "0.6.0": "919882350aa3",
    "0.7.0": "d3aa7b5ba64c",
    "0.8.0": "bc397556e17d",
    "0.9.0": "20bca15b10c0",
}
OLD_NODES = ("a1", "c1")
# Each pair has one node of each release.
LAN, DIRECT, RELAYED = ("a1", "a2"), ("a1", "b1"), ("b1", "c1")
BOTH_NEW = ("a2", "b1")


@pytest.mark.parametrize("version", COMMITS)
def test_nodes_of_old_and_new_release_discover_each_other_and_fail_over(tmp_path, monkeypatch, version):
    old = extract_source(COMMITS[version], tmp_path / "old")
    with ReferenceLab(etcd=False) as lab, contextlib.ExitStack() as stack:
        lab.start(*(lab.hosts.keys() - set(OLD_NODES)))
        with monkeypatch.context() as patch:
            patch.setenv("PYTHONPATH", os.pathsep.join(str(old / part) for part in ("agent", "protocol", "runtime")))
            # Releases before 0.5 do not know this setting.
            lab.start_agents(*OLD_NODES, settings={"tailscale": {"enforce_access": None}})
        until_healthy(lab)
        assert {node["name"] for node in fleet(lab)["nodes"] if node["version"] == version} == set(OLD_NODES)
        until(lambda: not lab.detours(), lab.detours, every_s=0.5)
        streams = [stack.enter_context(TcpStream(lab, *pair, interval_s=0.25)) for pair in (LAN, DIRECT, RELAYED)]

        if version == "0.3.0":
            assert_only_new_nodes_get_copies(lab)

        lab.cut_tailscale()
        until_settled(lab, "backup")
        # After the address change, the nodes in both homes must find a direct path to each other again.
        lab.router("a").reboot(new_address=True)
        rebooted = time.monotonic()
        until(
            lambda: all(stream.receipts()[-1].sent > rebooted for stream in streams), "every connection to carry data"
        )
        until(lambda: not lab.detours(), lab.detours, every_s=0.5)
        assert [stream.connections() for stream in streams] == [1, 1, 1]
        lab.restore_tailscale()
        until_settled(lab, "overlay")


def assert_only_new_nodes_get_copies(lab):
    """Release 0.3 does not check copies, so any copy that is sent to it would reach the application."""
    until(lambda: copies_of(lab, "b1", "a1")["state"] == "peer-unsupported", lambda: copies_of(lab, "b1", "a1"))
    with (
        frozen(lab, copied=[BOTH_NEW]),
        TcpStream(lab, *BOTH_NEW),
        UdpStream(lab, *BOTH_NEW, interval_s=0.05) as new_to_new,
        UdpStream(lab, "b1", "a1", interval_s=0.05) as new_to_old,
        UdpStream(lab, "a1", "b1", interval_s=0.05) as old_to_new,
    ):
        lab.cut_tailscale()
        assert_arrives(new_to_new)
        assert_blocked(new_to_old, old_to_new)
        lab.restore_tailscale()
    until_healthy(lab)
