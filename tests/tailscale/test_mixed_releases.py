"""Tests a fleet in the middle of an upgrade, in which some nodes still run the previous release."""

from __future__ import annotations

import contextlib
import time

from playbook_fleet import extract_source
from support.previous_release import COMMIT, VERSION, environment
from vagus_lab.fleet import fleet, until, until_healthy, until_settled
from vagus_lab.harness import TcpStream
from vagus_lab.tailscale.reference import ReferenceLab

OLD_NODES = ("a1", "c1")
# Each pair has one node of each release.
LAN, DIRECT, RELAYED = ("a1", "a2"), ("a1", "b1"), ("b1", "c1")


def test_nodes_of_old_and_new_release_discover_each_other_and_fail_over(tmp_path, monkeypatch):
    old = extract_source(COMMIT, tmp_path / "old")
    with ReferenceLab(etcd=False) as lab, contextlib.ExitStack() as stack:
        lab.start(*(lab.hosts.keys() - set(OLD_NODES)))
        with monkeypatch.context() as patch:
            patch.setenv("PYTHONPATH", environment(old)["PYTHONPATH"])
            lab.start_agents(*OLD_NODES)
        until_healthy(lab)
        assert {node["name"] for node in fleet(lab)["nodes"] if node["version"] == VERSION} == set(OLD_NODES)
        until(lambda: not lab.detours(), lab.detours, every_s=0.5)
        streams = [stack.enter_context(TcpStream(lab, *pair, interval_s=0.25)) for pair in (LAN, DIRECT, RELAYED)]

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
