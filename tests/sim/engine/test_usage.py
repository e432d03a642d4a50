"""Alerts that use a node's workloads or its Wi-Fi signal. Most reports leave the workloads out."""

from __future__ import annotations

from functools import partial

import pytest

from sim.engine.assessment.owner_harness import OwnerHarness
from sim.engine.health_harness import HealthHarness
from vagus_lab.offline import messages
from vagus_protocol.messages import MemoryGrowth, Usage, UsageRow

GIB = 1 << 30
ROWS = (UsageRow("container:leaky", 0.0, GIB), UsageRow("pod:home/db", 0.0, 2 * GIB))
GROWTH = MemoryGrowth(name="container:leaky", by_bytes=900 << 20, to_bytes=GIB, within_s=2400)


@pytest.mark.parametrize(
    ("growth", "expected", "absent"),
    [
        (GROWTH, "The container leaky grew by 900 MiB in 40 min, to 1.0 GiB. The pod home/db had the most", "shrunk"),
        (None, "The pod home/db had the most memory, 2.0 GiB", "leaky"),
    ],
)
def test_memory_alert_names_the_workload(growth, expected, absent):
    usage = Usage(span_s=60, total=UsageRow("", 0.1, 4 * GIB), workloads=ROWS, growth=growth)

    def leak(node, lasted_s):
        return {"memory_available_bytes": 50 << 20, "usage": usage if lasted_s <= 10 else None} if node == "a" else {}

    harness = HealthHarness()
    harness.live(60)
    [alert] = harness.live(300, leak)
    assert expected in alert.text
    assert absent not in alert.text


@pytest.mark.parametrize(
    ("dbm", "advice"), [(-83, "signal was weak, at -83 dBm"), (-50, "signal was good, at -50 dBm")]
)
def test_advice_for_a_node_that_keeps_dropping_out_uses_its_wifi_signal(dbm, advice, monkeypatch):
    on_wifi = messages.system(wifi="wlan0", wifi_signal_dbm=dbm)
    monkeypatch.setattr(messages, "report", partial(messages.report, system=on_wifi))
    fleet = OwnerHarness()
    for _ in range(3):
        fleet.blip("a", 20)
        fleet.run(40)
    [alert] = fleet.notifications
    assert advice in alert.text
