"""Cuts a real agent off for ten minutes, and checks that its charts have no gap afterwards."""

from __future__ import annotations

import time

from vagus_lab.fleet import running_fleet
from vagus_lab.harness import HostSpec
from vagus_lab.polling import until

SPECS = [HostSpec("vps", "cloud", frozenset({"broker", "controller"})), HostSpec("edge", "edge")]
CUT_S = 600
CUT = """table inet line {
chain in { type filter hook input priority -20; iif != lo drop; }
chain out { type filter hook postrouting priority -20; oif != lo drop; }
}"""


def test_charts_have_no_gap_after_a_cut_of_ten_minutes():
    with running_fleet(SPECS) as lab:

        def empty_slots(route, step_s, series):
            chart = lab.api(f"/api/v1/nodes/edge/{route}?since={cut_at - 60}&until={cut_at + CUT_S + 60}&step={step_s}")
            known = {at for at, value in zip(chart["at"], series(chart), strict=False) if value is not None}
            return [
                at - cut_at for at in range(cut_at - cut_at % step_s, cut_at + CUT_S + 30, step_s) if at not in known
            ]

        def gaps():
            return empty_slots("history", 10, lambda chart: chart["columns"][0]["mean"] if chart["columns"] else [])

        time.sleep(30)
        cut_at = int(time.time())
        lab["edge"].run(["nft", CUT])
        time.sleep(CUT_S)
        assert len(gaps()) > CUT_S / 10 - 10, "the cut did not stop the reports"
        lab["edge"].run(["nft", "delete table inet line"])
        until(lambda: not gaps(), gaps, timeout_s=300, every_s=5)
