"""Tests that programs receive the same over real Tailscale with vagus as without it, while nothing fails."""

from __future__ import annotations

import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from vagus_lab.copies import copies_match, copy_reports
from vagus_lab.fleet import HistorySince, until, until_healthy
from vagus_lab.tailscale import traffic_mix
from vagus_lab.tailscale.cluster import ClusterLab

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
        argv = [sys.executable, "-I", traffic_mix.__file__, "send", lab[name].service, run]
        answers, log = lab[SENDER].run(argv, timeout_s=120).stdout, lab[name].processes["mix"].log
        until(lambda: len(count(log.read_text())) == DATAGRAMS, lambda: f"{DATAGRAMS} datagrams at {name} in {log}")
        return count(log.read_text()), count(answers)

    with ThreadPoolExecutor() as pool:
        return list(pool.map(with_server, SERVERS))


# Beside other fleets, the tunnels would lose datagrams with and without vagus.
@pytest.mark.alone
def test_programs_receive_the_same_with_and_without_vagus():
    with ClusterLab([], etcd=False) as lab:
        lab.start_cluster()
        for name in SERVERS:
            lab[name].python(traffic_mix.__file__, "serve", name="mix")
            until(lambda name=name: lab[name].is_listening(traffic_mix.BOUND), "the servers listen")
            until(
                lambda name=name: not lab.tailscale(lab[SENDER], "ping", lab[name].service, check=False).returncode,
                "Tailscale connects directly",
            )
        without_vagus = exchange(lab, "before")

        lab.start_broker()
        lab.start_controller()
        lab.start_agents()
        until_healthy(lab)
        until(
            lambda: all(copies_match(copy_reports(lab), SENDER, name, {}) for name in SERVERS),
            lambda: copy_reports(lab),
        )
        history = HistorySince(lab)
        assert exchange(lab, "after") == without_vagus
        assert not history.moves()
