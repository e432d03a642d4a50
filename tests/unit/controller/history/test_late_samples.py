"""An agent's `Backfill` and the controller's archive together: outages leave no gap, and nothing counts twice."""

from __future__ import annotations

from collections import deque

import pytest

from unit.controller.history.archive_harness import START, _no_write_pauses, database, make_harness
from unit.controller.history.line_harness import leader, line
from vagus_agent.uplink.backfill import KEEP_S, Backfill
from vagus_controller.core.fleet.rare_parts import Measurement, late_interval_s
from vagus_lab.offline.messages import report, system
from vagus_protocol.compression import deflate, expand_late
from vagus_protocol.messages import LateBatch, Usage, UsageRow

__all__ = ["_no_write_pauses", "database", "line", "make_harness"]


def test_cut_of_ten_minutes_leaves_no_gap_and_its_failures_are_dated(line):
    harness, cut_at = line.harness, line.harness.wall
    line.run(30, arrives=False, notices=False)
    harness.load, line.cpu = 3.0, 0.5
    line.run(170, arrives=False)
    line.failed = ("backup.service",)
    line.run(120, arrives=False)
    line.failed = ()
    line.run(280, arrives=False)
    harness.load, line.cpu = 1.0, 0.1
    line.run(180)

    loads = harness.loads(START + 20, harness.wall - 20, 10)
    assert [slot for slot, load in enumerate(loads) if load is None] == []
    assert harness.loads(cut_at + 121, cut_at + 541, 60) == [3.0] * 7
    assert harness.loads(START + 60, START + 240, 60) == [1.0] * 3
    assert line.cpu_chart(cut_at + 121, cut_at + 481) == [0.5] * 6
    assert None not in line.cpu_chart(START, harness.wall)
    assert [
        (round(each.at - cut_at), each.text) for each in sorted(harness.archive.late_changes, key=lambda c: c.at)
    ] == [
        (210, "backup.service failed (reported later)"),
        (330, "backup.service is no longer failed, after about 2 min (reported later)"),
    ]


def test_repeated_batches_change_nothing(line):
    line.run(100, arrives=False)
    line.failed = ("a.service",)
    line.run(200, arrives=False)
    line.run(60)
    archive = line.harness.archive
    archive.write_pending(flush_all=True)
    before = archive.node_history("a", START, START + 600, 10), archive.usage_history("a", START, START + 600, 60)
    for _ in range(2):
        line.run(10, arrives=False)
        line.run(30)
    archive.write_pending(flush_all=True)
    assert len(line.batches) > 2
    assert (
        archive.node_history("a", START, START + 600, 10),
        archive.usage_history("a", START, START + 600, 60),
    ) == before
    assert len(archive.late_changes) == 1


def test_crash_and_hours_without_a_controller_reach_the_stored_hours(line):
    harness = line.harness
    harness.restart(crash=True)
    harness.load = 2.0
    line.run(3 * 3600, arrives=False)
    line.leader = leader("two")
    line.run(300)
    assert harness.archive._rolled_until[max(harness.archive._rolled_until, key=lambda level: level.row_s)] > START
    assert harness.loads(START + 3600, START + 3 * 3600, 3600) == [2.0, 2.0]
    assert None not in harness.loads(START + 60, harness.wall - 60, 60)
    assert None not in line.cpu_chart(START, harness.wall)
    hours = harness.archive.usage_history("a", START - 30 * 86400, int(harness.wall), 3600)
    assert [(each.name, each.mean[:3]) for each in hours.cpu] == [("a.service", [0.1] * 3), ("the rest", [0.9] * 3)]


def test_calm_node_sends_nothing_late(line):
    line.run(1800)
    assert line.batches == []
    assert len(line.backfill._batches) <= 2


def test_agent_keeps_a_day_and_waits_for_a_controller_that_takes_it():
    backfill, message = Backfill(), report("a", system=system())
    for now in range(0, 100_000, 60):
        backfill.observe(message, None, 0, now)
    sent = {}
    for presence in (leader(interval_s=None), leader(interval_s=late_interval_s(100))):
        for now in range(now + 10, now + 3200 if presence.late_interval_s else now + 100, 20):  # noqa: B020
            backfill.observe(message, presence, 1, now)
            if batch := backfill.next_batch(now):
                assert presence.late_interval_s
                sent[now] = batch
    times = [now - batch.age_s - each.age_s for now, batch in sent.items() for each in expand_late(batch.zlib).samples]
    assert KEEP_S - 3600 < max(times) - min(times) < KEEP_S + 1200
    assert min(later - earlier for earlier, later in zip(sent, list(sent)[1:], strict=False)) >= 19


@pytest.mark.parametrize("data", [b"", b"junk", deflate(b"[]"), deflate(bytes(2 << 20))], ids=len)
def test_invalid_batch_is_skipped(line, data):
    arrivals = deque([Measurement("a", line.harness.now, LateBatch(age_s=0.0, zlib=data))])
    line.harness.archive.collect_arrivals(arrivals, line.harness.now, line.harness.wall)
    line.run(60)
    assert (line.harness.archive.problem, list(line.harness.archive._arrivals)) == ("", [])


def test_short_lived_containers_keep_the_series_bounded(line):
    for minute in range(30):
        line.workloads = ["a.service", *(f"container:job-{minute}-{number}" for number in range(20))]
        line.cpu = 0.01
        line.run(60)
    line.harness.restart()
    line.run(10)
    table = line.harness.archive.usage_at("a", START - 30 * 86400, int(line.harness.wall))
    assert 100 < len(table.workloads) <= 121
    assert sum(row.cpu for row in table.workloads) == pytest.approx(1.0, abs=0.01)
    assert table.workloads[0].name == "a.service"


def test_corrected_clock_moves_the_stored_usage(line):
    line.run(900)
    harness = line.harness
    harness.archive.shift_times(START - 120, harness.wall, 7200)
    harness.wall += 7200
    line.run(60)
    assert harness.archive.usage_at("a", START + 60, START + 1200).total is None
    assert line.cpu_chart(START + 7260, START + 8340) == [0.1] * 18


def test_measurement_of_a_clock_minute_stays_in_it_and_counts_once(make_harness):
    archive = make_harness("a").archive
    usage = Usage(span_s=60, total=UsageRow("", 1.0), workloads=(UsageRow("job.service", 0.5),))
    for flush_all in (True, False):
        archive.collect_arrivals(deque([Measurement("a", 0.0, usage)]), 0.0, START + 122.5)
        archive.write_pending(flush_all=flush_all)
    tables = [archive.usage_at("a", at, at + 1) for at in (START, START + 60, START + 120)]
    assert [[row.cpu for row in table.workloads] for table in tables] == [[], [0.5, 0.5], []]
    assert tables[1].day_s == 60
