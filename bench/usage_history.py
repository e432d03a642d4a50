"""Generates the history of a node's workloads, and measures its size and the cost of late samples.

A node has 25 services beside its containers. Their figures are random, and so compress less well than real ones. Each
hour, a further 40 containers run for a minute. The node reports the largest, as an agent does.
"""

from __future__ import annotations

import random
import tempfile
import time
from collections import deque
from collections.abc import Sequence
from itertools import cycle
from pathlib import Path
from typing import Final

import msgspec
from sqlalchemy.engine import Connection

from vagus_agent.uplink.backfill import Backfill
from vagus_agent.usage.meter import rough
from vagus_controller.config import HistoryConfig
from vagus_controller.core.fleet.rare_parts import Measurement
from vagus_controller.history import archive, chart_tables, usage_archive
from vagus_controller.history.rollup import HOUR, MINUTE
from vagus_controller.history.usage_rows import UsageChunks
from vagus_controller.views.usage import stretch_of
from vagus_protocol.compression import compress
from vagus_protocol.messages import MAX_USAGE_ROWS, ControllerPresence, Report, Usage, UsageRow
from vagus_protocol.workloads import largest

CONTAINERS: Final = (30, 300)
_SERVICES: Final = 25


def generate(containers: int, minute: int) -> Usage:
    noise, sizes = random.Random(minute), random.Random(0)
    names = [f"service-{number}.service" for number in range(_SERVICES)]
    names += [f"container:stack-application-{number}" for number in range(containers)]
    names += [f"container:{noise.getrandbits(48):012x}"] * (minute % 3 > 0)
    rows = {}
    for name in names:
        cpu, memory, written = (sizes.lognormvariate(mean, 1.5) for mean in (-6, 17, 6))
        cpu, written = round(cpu * noise.uniform(0.5, 2), 4), rough(written * noise.expovariate(1))
        rows[name] = UsageRow(name, cpu, rough(memory * noise.uniform(0.98, 1.02)), written)
    figures = {name: (row.cpu, row.memory_bytes, row.written_bps) for name, row in rows.items()}
    total = UsageRow("", *(sum(column) for column in zip(*figures.values(), strict=True)))
    return Usage(
        span_s=60, total=total, workloads=tuple(rows[name] for name in sorted(largest(figures, MAX_USAGE_ROWS)))
    )


def fill(connection: Connection, numbers: Sequence[int], containers: int, days: float) -> None:
    """Write the rows of `days` for the nodes with these numbers. Six hours are generated, and older rows are copies."""
    chunks, now = UsageChunks(), int(time.time())
    for minute in range(HOUR.row_s // 60):
        chunks.add(stretch_of(generate(containers, minute), 60 * (minute + 1)))
    for level, keep_s in ((HOUR, days * 86400), (MINUTE, HistoryConfig().minute_days * 86400)):
        starts = range(int(now - keep_s) // level.row_s * level.row_s, now - level.row_s, level.row_s)
        for start, chunk in zip(starts, cycle(chunks.rows[level].values())):
            chunk.trim()
            data = usage_archive.encode(msgspec.structs.replace(chunk, start=start))
            rows = [{"id": chart_tables.row_id(number, start), "data": data} for number in numbers]
            connection.execute(chart_tables.usage_rows[level].insert(), rows)


def measure(report: Report, containers: int) -> dict[str, float]:
    """Return one node's MB on disk, its MB of traffic a day, and what an outage of an hour costs."""
    with tempfile.TemporaryDirectory(prefix="vagus-history-") as folder:
        store = archive.Archive(f"sqlite:///{Path(folder)}/vagus.db", HistoryConfig())
        store._open()
        empty = store._used_bytes()
        with store._database.engine.begin() as connection:
            fill(connection, (1001, 1002), containers, HistoryConfig().hour_days)
        disk_mb = (store._used_bytes() - empty) / 2e6
        backfill, batches = Backfill(), deque()
        leader = ControllerPresence(v=1, controller="c", session="s", online=True, late_interval_s=10.0)
        for now in range(0, 3720, 10):
            usage = msgspec.structs.replace(generate(containers, now // 60), age_s=now % 60)
            backfill.observe(msgspec.structs.replace(report, usage=usage), leader if now >= 3600 else None, 1, now)
            batches.extend(Measurement(report.node, now, each) for each in [backfill.next_batch(now)] if each)
        late_kb, cpu = sum(len(each.data.zlib) for each in batches) / 1e3, time.process_time()
        store.collect({}, 3720, time.time())
        store.collect_arrivals(batches, 3720, time.time())
        store.write_pending(flush_all=True)
        late_ms = (time.process_time() - cpu) * 1000
        store.stop()
    sent = [
        msgspec.json.encode(msgspec.structs.replace(report, usage=each)) for each in (None, generate(containers, 1))
    ]
    calm_mb, busy_mb = ((len(pack(sent[1])) - len(pack(sent[0]))) * 1440 / 1e6 for pack in (compress, bytes))
    return {"disk_mb": disk_mb, "calm_mb": calm_mb, "busy_mb": busy_mb, "late_kb": late_kb, "late_ms": late_ms}
