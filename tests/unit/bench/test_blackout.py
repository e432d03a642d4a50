"""Tests that the failover benchmark summarizes its cuts correctly."""

from __future__ import annotations

import pytest

import blackout
import short_requests
from blackout import CutResult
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


def test_request_rows_show_the_number_of_cuts_at_each_round_trip(capsys: pytest.CaptureFixture[str]) -> None:
    short_requests.show({"request-idle": {0: [0.2, 0.3, 1.0], 40: [0.4]}, "request-asleep": {0: [0.5], 40: []}})
    output = capsys.readouterr().out
    assert cells(output, "wait that", "vagus, idle pair") == ["300 ms (1000 ms), 3", "400 ms (400 ms), 1"]
    assert cells(output, "wait that", "vagus, sleeping pair") == ["500 ms (500 ms), 1", "-"]
