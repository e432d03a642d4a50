"""Tests that the failover benchmark summarizes its cuts correctly."""

from __future__ import annotations

import pytest

import blackout
import first_connection
from blackout import CutResult
from first_connection import FirstConnection
from unit.bench.printed_tables import cells


def test_tables_show_unmoved_routes_and_compare_with_frr_at_the_same_load(capsys: pytest.CaptureFixture[str]) -> None:
    cut = CutResult(silence_s=0.1, lost=10, duplicated=0, tcp_stall_s=0.3, moved_s=0.5, elections=0)
    blackout.show(
        {
            "frozen": {"b1": [cut._replace(moved_s=None)]},
            "load": {"b1": [cut, cut._replace(lost=15, duplicated=2, moved_s=None, elections=1)]},
            "frr": {"b1": [cut._replace(silence_s=0.4)]},
            "frr-load": {"b1": [cut._replace(silence_s=0.5)]},
        },
        "k3s",
    )
    output, frozen, load = capsys.readouterr().out, blackout.ROWS["frozen"].title, blackout.ROWS["load"].title
    assert cells(output, "median silence", frozen) == ["0.25"]
    assert cells(output, "median silence", load) == ["0.20"]
    assert cells(output, "datagrams lost", load) == ["12.5 (15), 2 arrived twice"]
    assert cells(output, "time until", frozen) == ["not moved"]
    assert cells(output, "time until", load) == ["500 ms (500 ms), 1 not moved"]
    assert cells(output, "etcd elections", load) == ["1"]


def test_first_connections_that_time_out_are_counted(capsys: pytest.CaptureFixture[str]) -> None:
    asleep = [FirstConnection(("a1", peer), seconds) for peer, seconds in {"b1": 1.0, "c1": 3.0, "d1": None}.items()]
    blackout.show_first_connections({"asleep": asleep, "awake": [FirstConnection(("a2", "b2"), None)]})
    output = capsys.readouterr().out
    assert cells(output, "first connection", first_connection.ROWS["asleep"]) == ["2000 ms (3000 ms)", "3", "1"]
    assert cells(output, "first connection", first_connection.ROWS["awake"]) == ["-", "1", "1"]
