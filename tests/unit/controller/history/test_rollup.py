"""Tests metric history: which values are kept from a report, and how they roll up into minutes, hours and charts."""

from __future__ import annotations

import math
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from vagus_controller.history import charts, rollup
from vagus_controller.history.figures import scaled_values
from vagus_controller.history.rollup import HOUR, MINUTE, Chunk, Sampler, aggregate, build_chunk, roll_up
from vagus_lab.offline.messages import link, member, observed, report, system
from vagus_protocol.messages import Disk, DiskIo, LinkState, NetIo, Pressure, Process, Relay, Report, Throttling
from vagus_protocol.metrics import METRICS

HOUR_START = 1_700_000_000 // 3600 * 3600


def samples(*values: dict[str, int], start: int = HOUR_START, interval_s: int = 10) -> list[rollup.MetricSample]:
    sampler = Sampler()
    return [
        sampler.create_sample("pi-1", start + number * interval_s, sample_values)
        for number, sample_values in enumerate(values)
    ]


def band(chunks: list[Chunk], key: str, start: int, end: int, step: int) -> list[tuple[Any, ...]]:
    cells = aggregate(chunks, start, end, step)[0][key]
    slots = zip(cells.low, cells.means(), cells.high, strict=True)
    return [tuple(None if math.isnan(figure) else figure for figure in slot) for slot in slots]


# --- Metrics extracted from a report ---------------------------------------------------------------------------------


def test_every_charted_metric_is_extracted_from_a_complete_report() -> None:
    machine = system(
        cores=4,
        load1=2.0,
        runnable=3,
        cpu_user=0.25,
        cpu_system=0.125,
        cpu_iowait=0.05,
        cpu_steal=0.02,
        psi_cpu=Pressure(some=0.4),
        psi_io=Pressure(some=0.3, full=0.1),
        psi_memory=Pressure(some=0.2),
        memory_bytes=1000,
        memory_available_bytes=250,
        swap_bytes=200,
        swap_used_bytes=50,
        conntrack_used=0.1,
        wifi_signal_dbm=-61,
        disks=(Disk(mount="/", used=0.41, free_bytes=1),),
        disk_io=(DiskIo(device="mmcblk0", busy=0.5),),
        net_io=(NetIo(interface="eth0", received_bps=2048.0, sent_bps=10.4),),
        temperature_c=48.3,
        sensors={"nvme_temperature": 41.87, "fan_speed": 2950.0, "of_a_newer_agent": 1.0},
        throttling=Throttling(throttled=True),
        processes=(Process(name="etcd", count=1, cpu=1.5, rss_bytes=1),),
    )
    links = (
        link("b", "overlay", rtt_s=0.0123456, jitter_s=0.001, loss_10s=0.25, relay=Relay.DIRECT),
        link("b", "backup", rtt_s=0.02),
    )
    values = scaled_values(
        report("a", system=machine, links=links, etcd=member("a", "b", "c", term=9), lag_s=0.002),
        observed("a", paths={"b": "overlay"}),
    )
    assert values == {
        "conntrack_used": 100,
        "wifi_signal": -61,
        "load": 50,
        "runnable": 3,
        "psi_cpu": 400,
        "psi_io": 300,
        "psi_memory": 200,
        "cpu": 375,
        "iowait": 50,
        "steal": 20,
        "memory_used": 750,
        "swap_used": 250,
        "disk_used:/": 410,
        "disk_busy:mmcblk0": 500,
        "net_received:eth0": 2048,
        "net_sent:eth0": 10,
        "temperature": 483,
        "nvme_temperature": 419,
        "fan_speed": 2950,
        "throttled": 1000,
        "undervoltage": 0,
        "process:etcd": 1500,
        "agent_lag": 2000,
        "etcd_term": 9,
        "etcd_leads": 1000,
        "etcd_read": 4000,
        "rtt:b:overlay": 12346,
        "jitter:b:overlay": 1000,
        "loss:b:overlay": 250,
        "rtt:b:backup": 20000,
        "direct:b": 1000,
        "relayed:b": 0,
        "backup:b": 0,
    }
    assert {key.partition(":")[0] for key in values} == set(METRICS)


def test_metrics_a_machine_does_not_report_are_omitted() -> None:
    bare = report("a", system=system(runnable=None, blocked=None, memory_bytes=8, swap_bytes=0, swap_used_bytes=0))
    assert scaled_values(bare, None) == {"agent_lag": 0, "load": 40}
    assert scaled_values(report("a"), observed("a", paths={"b": "overlay"})) == {"agent_lag": 0}
    silent = member("a", "b", "c", answering=False, term=None, read_s=None, leader_id="")
    assert scaled_values(report("a", etcd=silent), None) == {"agent_lag": 0}


@pytest.mark.parametrize(
    ("used", "relay", "transport"),
    [
        ("overlay", Relay.DIRECT, "direct"),
        ("overlay", None, "direct"),
        ("overlay", Relay.DERP, "relayed"),
        ("overlay", Relay.PEER_RELAY, "relayed"),
        ("overlay", Relay.RIDING_BACKUP, "backup"),
        ("overlay", Relay.IDLE, ""),
        ("backup", Relay.DIRECT, "backup"),
        ("", Relay.DIRECT, ""),
        ("another", Relay.DIRECT, ""),
    ],
)
def test_traffic_is_classified_as_direct_relayed_or_backup(used: str, relay: Relay | None, transport: str) -> None:
    links = (link("b", "overlay", relay=relay), link("b", "backup"))
    values = scaled_values(report("a", links=links), observed("a", paths={"b": used}))
    shares = {name: values[f"{name}:b"] for name in ("direct", "relayed", "backup")}
    assert shares == {name: 1000 * (name == transport) for name in shares}


@pytest.mark.parametrize("state", [LinkState.DOWN, LinkState.SUSPECT])
def test_dead_link_records_packet_loss_but_no_round_trip_time(state: LinkState) -> None:
    """An agent keeps reporting the last round trip that it has measured."""
    values = scaled_values(
        report("a", links=(link("b", state=state, loss_10s=1.0, rtt_s=0.003, jitter_s=0.001),)), None
    )
    assert values["loss:b:overlay"] == 1000
    assert not {"rtt:b:overlay", "jitter:b:overlay"} & values.keys()


@pytest.mark.parametrize(("proven_s", "is_recorded"), [(5.0, True), (300.0, False)])
def test_sleeping_link_records_its_round_trip_only_after_a_check(proven_s, is_recorded):
    values = scaled_values(report("a", links=(link("b", asleep=True, proven_s=proven_s, rtt_s=0.003),)), None)
    assert ("rtt:b:overlay" in values) == is_recorded


def test_extreme_report_values_produce_bounded_samples() -> None:
    """A sample limits the size of its values and the number of its keys. No valid report may exceed these limits."""
    disks = tuple(Disk(mount="/" + "m" * 1000 + str(number), used=1, free_bytes=0) for number in range(50))
    extreme = report(
        "a",
        lag_s=1e12,
        links=tuple(link(f"p{number}", rtt_s=1e12, jitter_s=1e12, loss_10s=1.0) for number in range(600)),
        system=system(load1=1e12, temperature_c=-1e12, runnable=2**63 - 1, disks=disks),
        etcd=member("a", term=2**63 - 1, read_s=1e12),
    )
    values = scaled_values(extreme, None)
    Sampler().create_sample("a", 0, values)
    assert values["temperature"] == -values["load"] == -(2**31 - 1)
    assert len(values) < 1600
    assert max(map(len, values)) < 200


# --- Samples and chunks ----------------------------------------------------------------------------------------------


def test_samples_with_the_same_metric_names_share_one_tuple_of_names() -> None:
    first, second, other = samples({"a": 1, "b": 2}, {"b": 4, "a": 3}, {"a": 5})
    assert first.keys is second.keys
    assert list(second.values) == [3, 4]
    assert other.keys == ("a",)


def test_chunk_of_samples_survives_encoding_even_with_missing_values() -> None:
    chunk = build_chunk(samples({"a": 1}, {"a": 2, "b": 3}, {"b": 4}))
    assert rollup.decode(rollup.encode(chunk)) == chunk
    assert chunk.start == HOUR_START
    assert chunk.offsets == [0, 10, 20]
    assert chunk.mean == {"a": [1, 2, None], "b": [None, 3, 4]}


def test_minute_rollup_keeps_minimum_mean_and_maximum() -> None:
    raw = build_chunk(samples(*({"a": value} for value in (10, 20, 60, 1, 1, 1, 7))))
    minutes = roll_up([raw], HOUR_START, MINUTE)
    assert minutes is not None
    assert minutes.offsets == [0, 60]
    assert minutes.counts == [6, 1]
    assert band([minutes], "a", HOUR_START, HOUR_START + 120, 60) == [(1, 16, 60), (7, 7, 7)]


def test_hourly_mean_weights_each_minute_by_its_number_of_samples() -> None:
    full = build_chunk(samples(*({"a": 10} for _ in range(5)), {"a": 100}))
    short = build_chunk(samples({"a": 0}, start=HOUR_START + 1800))
    rows = [roll_up([full], HOUR_START, MINUTE), roll_up([short], HOUR_START + 1800, MINUTE)]
    hour = roll_up([row for row in rows if row is not None], HOUR_START, HOUR)
    assert hour is not None
    assert hour.counts == [7]
    # The seven samples add up to 150, so their mean is 21.4, which is stored as 21.
    assert band([hour], "a", HOUR_START, HOUR_START + 3600, 3600) == [(0, 21, 100)]


def test_rollup_without_samples_produces_no_row() -> None:
    assert roll_up([], HOUR_START, MINUTE) is None
    assert roll_up([build_chunk(samples({"a": 1}))], HOUR_START + 3600, HOUR) is None


def test_chart_has_gaps_where_samples_are_missing() -> None:
    chunks = [build_chunk(samples({"a": 1})), build_chunk(samples({"a": 3}, start=HOUR_START + 30))]
    assert band(chunks, "a", HOUR_START, HOUR_START + 40, 10) == [(1, 1, 1), (None,) * 3, (None,) * 3, (3, 3, 3)]


def test_samples_with_the_same_timestamp_share_one_chart_slot() -> None:
    """Duplicate timestamps occur after the clock is set back."""
    chunks = [build_chunk(samples({"a": 1})), build_chunk(samples({"a": 3}))]
    assert band(chunks, "a", HOUR_START, HOUR_START + 10, 10) == [(1, 2, 3)]


@given(
    st.lists(st.tuples(st.integers(0, 3599), st.integers(-(2**31) + 1, 2**31 - 1)), min_size=1, max_size=60),
    st.sampled_from([60, 600, 3600]),
)
def test_rollup_preserves_chart_extremes_and_approximates_means(readings: list[tuple[int, int]], step: int) -> None:
    sampler = Sampler()
    raw = [build_chunk([sampler.create_sample("a", HOUR_START + offset, {"x": value})]) for offset, value in readings]
    rows = [roll_up(raw, HOUR_START + start, MINUTE) for start in range(0, 3600, 600)]
    minutes = [rollup.decode(rollup.encode(row)) for row in rows if row is not None]
    plain = band(raw, "x", HOUR_START, HOUR_START + 3600, step)
    rolled = band(minutes, "x", HOUR_START, HOUR_START + 3600, step)
    for (low, mean, high), (rolled_low, rolled_mean, rolled_high) in zip(plain, rolled, strict=True):
        assert (low, high) == (rolled_low, rolled_high)
        assert (mean is None) is (rolled_mean is None)
        assert mean is None or abs(mean - rolled_mean) <= 1


# --- Charts ----------------------------------------------------------------------------------------------------------


def node_messages(
    peer: str, used: str = "overlay", relay: Relay = Relay.DIRECT, rtt: float = 0.01
) -> tuple[Report, Any]:
    node = "b" if peer == "a" else "a"
    links = (link(peer, "overlay", rtt_s=rtt, loss_10s=0.0, relay=relay), link(peer, "backup", rtt_s=2 * rtt))
    return report(node, system=system(), links=links), observed(node, paths={peer: used})


def chunk(*messages: tuple[Report, Any], start: int = HOUR_START) -> Chunk:
    return build_chunk(samples(*(scaled_values(*pair) for pair in messages), start=start))


def test_node_history_includes_links_only_on_request() -> None:
    chunks = [chunk(node_messages("b"), node_messages("b"))]
    plain = charts.node_history(chunks, "a", HOUR_START - 60, HOUR_START + 60, 10, links=False)
    assert plain.at == [HOUR_START, HOUR_START + 10], "what is empty before and after is left out"
    assert [column.metric for column in plain.columns] == ["load", "runnable", "agent_lag"]
    assert plain.columns[0].mean == [0.4, 0.4]
    assert plain.columns[2].unit == "s"
    assert plain.links == []
    full = charts.node_history(chunks, "a", HOUR_START, HOUR_START + 60, 10, links=True)
    assert [(entry.peer, entry.path) for entry in full.links] == [("b", "backup"), ("b", "overlay")]
    assert full.links[0].rtt_s is not None
    assert full.links[0].rtt_s.mean == [0.02, 0.02]
    assert full.links[0].loss is None
    assert full.columns == plain.columns
    both = [chunk(node_messages("b"), node_messages("b")), chunk(node_messages("c"), node_messages("c"))]
    some = charts.node_history(both, "a", HOUR_START, HOUR_START + 60, 10, links=True, peers=("c", "d"))
    assert [(entry.peer, entry.path) for entry in some.links] == [("c", "backup"), ("c", "overlay")]
    assert [column.metric for column in some.columns] == [column.metric for column in plain.columns]


def test_pair_history_shows_how_long_each_end_was_direct_relayed_or_on_the_backup() -> None:
    a = chunk(
        node_messages("b"),
        node_messages("b", relay=Relay.DERP),
        node_messages("b", used="backup"),
        node_messages("b", relay=Relay.IDLE),
    )
    b = chunk(node_messages("a", rtt=0.03), start=HOUR_START + 50)
    history = charts.pair_history([("a", [a]), ("b", [b])], HOUR_START, HOUR_START + 3600, 10)
    assert history.pair == "a--b"
    assert len(history.at) == 6, "from the first of either end to the last of either"
    first, second = history.ends
    assert (first.node, second.node) == ("a", "b")
    assert (first.shares.direct, first.shares.relayed, first.shares.backup) == (0.25, 0.25, 0.25)
    assert first.ways.relayed == [0.0, 1.0, 0.0, 0.0, None, None]
    assert second.shares.direct == 1.0
    assert second.paths[1].rtt_s is not None
    assert second.paths[1].rtt_s.high == [None] * 5 + [0.03]


def test_pair_history_is_empty_without_samples() -> None:
    history = charts.pair_history([("a", []), ("b", [])], HOUR_START, HOUR_START + 3600, 10)
    assert history.at == []
    assert history.ends[0].paths == []
    assert history.ends[0].shares.direct is None


def test_history_omits_other_pairs_and_unknown_metrics() -> None:
    strange = build_chunk(samples({"load": 40, "quarks": 3, "rtt:b:overlay": 5, "rtt:bb:overlay": 7, "direct:bb": 1}))
    node = charts.node_history([strange], "a", HOUR_START, HOUR_START + 10, 10, links=True)
    assert [column.metric for column in node.columns] == ["load"]
    pair = charts.pair_history([("a", [strange]), ("b", [])], HOUR_START, HOUR_START + 10, 10)
    assert [entry.path for entry in pair.ends[0].paths] == ["overlay"]
    assert pair.ends[0].shares.direct is None


# --- Sparklines ------------------------------------------------------------------------------------------------------


def test_sparkline_shows_only_the_last_hour() -> None:
    spark = charts.SparkBuffer()
    slot = HOUR_START // charts.SPARK_S
    for timestamp in range(HOUR_START - 7200, HOUR_START, 10):
        spark.add(timestamp, timestamp // charts.SPARK_S % 100)
    points = spark.means(slot - 1)
    assert points == [index % 100 for index in range(slot - 30, slot)]
    assert spark.means(slot + 9)[-10:] == [None] * 10
    assert spark.means(slot + 9)[0] == points[10]
    assert spark.means(slot + 100) == [None] * 30


def test_sparkline_handles_gaps_and_a_clock_set_back() -> None:
    spark = charts.SparkBuffer()
    slot = HOUR_START // charts.SPARK_S
    spark.add(HOUR_START, 5)
    spark.add(HOUR_START + 10 * charts.SPARK_S, 7)
    assert spark.means(slot + 10)[-11:] == [5, *[None] * 9, 7]
    spark.add(HOUR_START + 5 * charts.SPARK_S, 9)
    assert spark.means(slot + 10)[-11:] == [5, *[None] * 4, 9, *[None] * 4, 7]
    spark.add(HOUR_START - 86400, 3)
    assert spark.means(slot - 720)[-1] == 3
    spark.add(HOUR_START, 4)
    assert spark.means(slot)[-2:] == [None, 4]
