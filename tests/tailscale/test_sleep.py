"""Tests sleeping pairs on nine nodes with real Tailscale. The tests depend on each other and run in order."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Iterator

import pytest

from vagus_lab.fleet import HistorySince, fleet, pair, pair_name, pairs, start_operation, until, until_settled
from vagus_lab.tailscale.reference import ReferenceLab

_FALL_ASLEEP_S = 600.0
# Of 36 pairs, about ten are witnesses or etcd members.
_MIN_ASLEEP = 22
_PORT = 14003
_SERVE = f"import socket\nserver = socket.create_server(('', {_PORT}))\nwhile True: server.accept()[0].close()"
_CONNECT = f"import socket, sys; socket.create_connection((sys.argv[2], {_PORT}), 20, (sys.argv[1], 0))"


@pytest.fixture(scope="module")
def lab() -> Iterator[ReferenceLab]:
    with ReferenceLab(9) as lab:
        for host in lab.hosts.values():
            host.spawn([sys.executable, "-S", "-c", _SERVE], name="server")
        lab.hide_pressure()
        lab.start()
        yield lab


def overlay_ends(entry):
    return [end["link"] or {} for path in entry["paths"][:1] for end in path["ends"]] or [{}, {}]


def asleep(lab):
    entries = fleet(lab)["pairs"]
    return {tuple(entry["nodes"]) for entry in entries if all(end.get("asleep") for end in overlay_ends(entry))}


def active_on_tailscale(lab):
    active = set()
    for host in lab.hosts.values():
        peers = json.loads(lab.tailscale(host, "status", "--json").stdout)["Peer"].values()
        active |= {tuple(sorted((host.name, peer["HostName"]))) for peer in peers if peer["Active"]}
    return active


def until_cold_pair(lab):
    """Return a sleeping pair whose WireGuard keys have expired."""

    def find():
        entries = (entry for entry in fleet(lab)["pairs"] if all(end.get("asleep") for end in overlay_ends(entry)))
        return next((each for each in entries if all(200 < end["proven_s"] < 480 for end in overlay_ends(each))), None)

    return tuple(until(find, "a pair that has slept for 200 s", _FALL_ASLEEP_S, every_s=5)["nodes"])


def connect(lab, a, b):
    lab[a].run([sys.executable, "-S", "-c", _CONNECT, lab[a].service, lab[b].service])


def test_tailscale_stops_pinging_the_pairs_that_sleep(lab):
    until(lambda: len(asleep(lab)) >= _MIN_ASLEEP, lambda: f"more than {asleep(lab)} sleep", _FALL_ASLEEP_S, every_s=5)
    history = HistorySince(lab)
    until_cold_pair(lab)
    samples = []
    for _ in range(6):
        sleeping = asleep(lab)
        samples.append((len(sleeping & active_on_tailscale(lab)), len(sleeping)))
        time.sleep(10)
    assert min(count for _, count in samples) >= _MIN_ASLEEP, samples
    # A check keeps Tailscale active for about a tenth of the time.
    assert sum(active for active, _ in samples) < sum(count for _, count in samples) / 4, samples
    for entry in fleet(lab)["pairs"]:
        assert entry["paths"][1]["proven"], entry["name"]
        assert all(end["relay"] != "idle" for end in overlay_ends(entry)), entry["name"]
    assert not history.moves()
    assert not history.downs()


def test_connection_wakes_a_pair_without_a_move(lab):
    ends, history = until_cold_pair(lab), HistorySince(lab)
    connect(lab, *ends)
    until(lambda: not overlay_ends(pair(lab, *ends))[0].get("asleep"), "the pair wakes up")
    assert not history.moves()
    assert not history.downs()


def test_drill_wakes_its_pair_first(lab):
    ends = until_cold_pair(lab)
    start_operation(lab, "drills", {"scope": "pair", "target": pair_name(*ends)})
    until(lambda: lab.api("/api/v1/drills")[0]["state"] != "under way", "the drill ends", 60)
    assert [each["state"] for each in lab.api("/api/v1/drills")[0]["pairs"]] == ["ok"]


def test_outage_of_tailscale_moves_the_sleeping_pairs_too(lab):
    ends = until_cold_pair(lab)
    lab.cut_tailscale()
    connect(lab, *ends)
    until_settled(lab, "backup", pairs(lab))
