"""Builds Prometheus metrics from a snapshot of the fleet at each scrape. docs/reference/metrics.md lists them.

Normally each pair has its own time series. A fleet with more than `MAX_PAIRS` pairs would have too many series, so it
gets only totals for each state.

A node that has stopped reporting exports no measurements, because Prometheus would take the last ones for current.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from vagus_controller.api.upkeep_metrics import UpkeepCollector
from vagus_controller.history.figures import scaled_values, unscale
from vagus_controller.models.records import Severity
from vagus_controller.models.service_checks import ServiceCheckView
from vagus_controller.models.views import ChannelView, FleetView, NodeView, PairView
from vagus_protocol.messages import Link, LinkState, Usage
from vagus_protocol.metrics import METRICS

MAX_PAIRS: Final = 2000
CONTENT_TYPE: Final = "text/plain; version=0.0.4"


def render_metrics(
    fleet: FleetView,
    subscribers: int,
    problems: int,
    channels: Iterable[ChannelView] = (),
    checks: Iterable[ServiceCheckView] = (),
    usage: Mapping[str, Usage] | None = None,
) -> bytes:
    registry = CollectorRegistry(auto_describe=False)
    registry.register(_FleetCollector(fleet, subscribers, problems, channels))
    registry.register(_CheckCollector(checks))
    registry.register(UpkeepCollector(fleet.nodes, usage or {}))
    return generate_latest(registry)


class _CheckCollector(Collector):
    def __init__(self, checks: Iterable[ServiceCheckView]) -> None:
        self._checks = checks

    def collect(self) -> Iterator[Metric]:
        states = _gauge("vagus_check_state", "1 for the check's state: up, down or unseen", "check", "node", "state")
        times = _gauge("vagus_check_response_seconds", "Response time of a check that is up", "check", "node")
        pushes = _gauge("vagus_check_last_push_timestamp_seconds", "Unix time of a push check's latest push", "check")
        # Prometheus rejects a repeated series, and agent.toml may use the name of a stored check.
        for check in {(check.name, check.node): check for check in self._checks}.values():
            states.add_metric([check.name, check.node, check.state], 1)
            if check.response_s is not None:
                times.add_metric([check.name, check.node], check.response_s)
            if check.push and check.push.pushed_at:
                pushes.add_metric([check.name], check.push.pushed_at)
        yield from (states, times, pushes)


class _FleetCollector(Collector):
    def __init__(self, fleet: FleetView, subscribers: int, problems: int, channels: Iterable[ChannelView] = ()) -> None:
        self._channels = channels
        self._fleet = fleet
        self._subscribers = subscribers
        self._problems = problems

    def describe(self) -> list[Metric]:
        return []

    def collect(self) -> Iterator[Metric]:
        fleet = self._fleet
        info = _gauge("vagus_controller_info", "This controller", "fleet", "controller", "version", "mode")
        info.add_metric([fleet.fleet, fleet.controller, fleet.version, fleet.mode], 1)
        yield info
        yield _single_gauge("vagus_controller_epoch", "Leadership term", fleet.epoch)
        yield _single_gauge(
            "vagus_controller_leads", "1 for the leading controller, 0 for a standby controller", fleet.leads
        )
        yield _single_gauge("vagus_controller_uptime_seconds", "Time since the controller started", fleet.uptime_s)
        yield _single_gauge("vagus_controller_broker_connected", "1 while connected to the broker", bool(fleet.broker))
        yield _single_gauge("vagus_controller_problems", "Number of problems listed by /healthz", self._problems)
        yield _single_gauge(
            "vagus_controller_streams", "Open live streams (web pages, vagusctl watch)", self._subscribers
        )
        state = _gauge("vagus_controller_state", "1 for the controller's current state, which the label names", "state")
        state.add_metric([fleet.observer.state], 1)
        yield state
        certificates = _gauge("vagus_certificates_state", "1 for the state of the MQTT certificates", "state")
        certificates.add_metric([fleet.certificates.state if fleet.certificates is not None else "valid"], 1)
        yield certificates
        incidents = _gauge("vagus_incidents", "Open incidents by severity", "severity")
        counts = Counter(incident.severity for incident in fleet.incidents)
        for severity in (Severity.UNKNOWN, Severity.WARNING, Severity.CRITICAL):
            incidents.add_metric([severity], counts[severity])
        yield incidents
        works = _gauge("vagus_notify_works", "0 when the last notification to the channel failed", "channel")
        waiting = _gauge("vagus_notify_waiting", "Notifications waiting for the channel", "channel")
        for channel in self._channels:
            works.add_metric([channel.name], channel.state != "fails")
            waiting.add_metric([channel.name], channel.waiting)
        yield from (works, waiting)
        yield _single_gauge("vagus_pauses", "Active pauses", len(fleet.pauses))
        yield from self._node_metrics()
        yield from self._pair_metrics()
        yield from self._copy_metrics()
        yield from self._relay_metrics()
        yield from self._quorum_metrics()

    def _node_metrics(self) -> Iterator[Metric]:
        labels = ("node", "site")
        states = _gauge("vagus_node_liveness", "1 for the node's current state", *labels, "state")
        loads = _gauge("vagus_node_load_state", "1 for the current load state", *labels, "state")
        families = {name: _gauge(name, help_text, *labels) for name, help_text in _NODE_GAUGES.items()}
        for node in self._fleet.nodes:
            label_values = [node.name, node.site]
            states.add_metric([*label_values, node.liveness.state], 1)
            loads.add_metric([*label_values, "unknown" if node.stale else node.load.state], 1)
            for name, value in _node_values(node).items():
                if value is not None:
                    families[name].add_metric(label_values, value)
        yield states
        yield loads
        yield from families.values()
        yield from self._health_metrics()

    def _health_metrics(self) -> Iterator[Metric]:
        labels = ("node", "site")
        faults = _gauge("vagus_node_fault", "1 for each lasting fault of the machine", *labels, "code", "subject")
        used = _gauge("vagus_node_mount_used_ratio", "Usage of each file system", *labels, "mount")
        free = _gauge("vagus_node_mount_free_bytes", "Free space of each file system", *labels, "mount")
        for node in self._fleet.nodes:
            for fault in node.health:
                faults.add_metric([node.name, node.site, fault.code, fault.subject], 1)
            system = node.report.system if node.report is not None and not node.stale else None
            for mount, disk in {disk.mount: disk for disk in (system.disks if system is not None else ())}.items():
                used.add_metric([node.name, node.site, mount], disk.used)
                free.add_metric([node.name, node.site, mount], disk.free_bytes)
        yield from (faults, used, free)

    def _pair_metrics(self) -> Iterator[Metric]:
        pairs = self._fleet.pairs
        by_status = _gauge("vagus_pairs", "Pairs by assigned path and status", "path", "status")
        for (path, status), count in sorted(Counter((pair.assigned, pair.status) for pair in pairs).items()):
            by_status.add_metric([path, status], count)
        yield by_status
        by_state = _gauge("vagus_links", "Links by state", "path", "state")
        counts = Counter((path.path, path.verdict.state) for pair in pairs for path in pair.paths)
        for (name, state), count in sorted(counts.items()):
            by_state.add_metric([name, state], count)
        yield by_state
        yield _unproven("vagus_links_unproven", "Links not proven from both ends, except hidden ones", pairs)
        absent = {node.name for node in self._fleet.nodes if node.liveness.state in ("node down", "offline")}
        yield _unproven(
            "vagus_live_links_unproven",
            "Unproven links, except those of nodes that are down or offline",
            [pair for pair in pairs if absent.isdisjoint(pair.nodes)],
        )
        by_transport = _gauge("vagus_links_by_transport", "Working links by transport", "path", "transport")
        transports = Counter((path.path, path.transport) for pair in pairs for path in pair.paths if path.transport)
        for (name, transport_name), count in sorted(transports.items()):
            by_transport.add_metric([name, transport_name], count)
        yield by_transport
        yield _single_gauge(
            "vagus_pair_series_omitted", "1 when there are too many pairs for series per pair", len(pairs) > MAX_PAIRS
        )
        if len(pairs) > MAX_PAIRS:
            return
        labels = ("pair", "path")
        link_state = _gauge("vagus_link_state", "1 for the current state", *labels, "state")
        proven = _gauge("vagus_link_proven", "1 when proven from both ends", *labels)
        age = _gauge("vagus_link_check_age_seconds", "Age of the last check, only while the link sleeps", *labels)
        assigned = _gauge("vagus_link_assigned", "1 for the pair's assigned path", *labels)
        rtt = _gauge("vagus_link_rtt_seconds", "Smoothed round-trip time at the worse end", *labels)
        jitter = _gauge("vagus_link_jitter_seconds", "Jitter at the worse end", *labels)
        loss = _gauge("vagus_link_loss_ratio", "Loss over 60 s at the worse end", *labels)
        transport = _gauge("vagus_link_transport", "1 for the current transport", *labels, "transport", "relayed_by")
        obstacles = _gauge(
            "vagus_link_obstacle", "1 for what keeps a path from carrying traffic", *labels, "node", "code"
        )
        stale = {node.name for node in self._fleet.nodes if node.stale}
        for pair in pairs:
            for link in pair.paths:
                label_values = [pair.name, link.path]
                ends = {end.node: end.link for end in link.ends if end.link is not None and end.node not in stale}
                for node, end in ends.items():
                    for code in dict.fromkeys(end.obstacles):
                        obstacles.add_metric([*label_values, node, code], 1)
                link_state.add_metric([*label_values, link.verdict.state], 1)
                proven.add_metric(label_values, link.proven)
                if (age_s := link.check_age_s) is not None:
                    age.add_metric(label_values, age_s)
                if link.transport:
                    transport.add_metric([*label_values, link.transport, link.relayed_by], 1)
                assigned.add_metric(label_values, pair.assigned == link.path)
                for family, field in ((rtt, "rtt_s"), (jitter, "jitter_s"), (loss, "loss_60s")):
                    if (value := _worst_value(ends.values(), field)) is not None:
                        family.add_metric(label_values, value)
        yield from (link_state, proven, age, assigned, rtt, jitter, loss, transport, obstacles)

    def _copy_metrics(self) -> Iterator[Metric]:
        copies = {pair.name: pair.copies for pair in self._fleet.pairs if pair.copies is not None}
        by_state = _gauge("vagus_pairs_by_copies", "Pairs by the state of their packet copies", "state")
        for name, count in sorted(Counter(view.state for view in copies.values()).items()):
            by_state.add_metric([name], count)
        yield by_state
        if len(self._fleet.pairs) > MAX_PAIRS:
            return
        state = _gauge("vagus_copies_state", "1 for the current state; copies protect a ready pair", "pair", "state")
        # Each end has its own series, because a sum would hide the reset of one agent's counters from Prometheus.
        labels = ("pair", "node")
        sent = _counter("vagus_copies_sent_packets_total", "Copies that the node has sent", *labels)
        size = _counter("vagus_copies_sent_bytes_total", "Size of the copies that the node has sent", *labels)
        rescued = _counter(
            "vagus_copies_rescued_packets_total", "Packets that reached the node only as a copy", *labels
        )
        for name, view in copies.items():
            state.add_metric([name, view.state], 1)
            for end in view.ends:
                for family, value in ((sent, end.sent), (size, end.sent_bytes), (rescued, end.rescued)):
                    if value is not None:
                        family.add_metric([name, end.node], value)
        yield from (state, sent, size, rescued)

    def _relay_metrics(self) -> Iterator[Metric]:
        labels = ("node", "path")
        pairs = _gauge("vagus_relay_pairs", "Pairs that the node relays", *labels)
        rate = _gauge("vagus_relay_bytes_per_second", "Traffic that the node relays now", *labels)
        total = _counter("vagus_relay_bytes_total", "Traffic that the node has relayed", *labels)
        for node in self._fleet.nodes:
            for relay in node.relaying:
                for family, value in ((pairs, len(relay.pairs)), (rate, relay.bps), (total, relay.bytes)):
                    if value is not None:
                        family.add_metric([node.name, relay.path], value)
        yield from (pairs, rate, total)

    def _quorum_metrics(self) -> Iterator[Metric]:
        quorum = self._fleet.quorum
        state = _gauge("vagus_quorum_state", "1 for the current state", "state")
        state.add_metric([quorum.verdict.state], 1)
        yield state
        yield _single_gauge("vagus_quorum_voters", "Voting etcd members", quorum.voters)
        yield _single_gauge("vagus_quorum_answering", "Voting members that answer", quorum.answering)
        yield _single_gauge(
            "vagus_quorum_leader_changes_1h", "Leader changes in the last hour", quorum.leader_changes_1h
        )
        if quorum.margin is not None:
            yield _single_gauge(
                "vagus_quorum_margin", "Members that can still fail without losing quorum", quorum.margin
            )


_NODE_GAUGES: Final = {
    "vagus_node_online": "1 while the node is online",
    "vagus_node_report_age_seconds": "Age of the latest report",
    "vagus_node_reports_lost": "Reports lost since the agent connected",
    "vagus_node_drift": "Routes and rules on the node that differ from what vagus set",
    "vagus_node_generation": "Sequence number of the last path assignments that the node applied",
    "vagus_node_load1": "Load average over 1 minute",
    "vagus_node_cores": "CPU cores",
    "vagus_node_memory_bytes": "Total memory",
    "vagus_node_memory_available_bytes": "Available memory",
    "vagus_node_disk_used_ratio": "Usage of the fullest file system",
    **{metric.gauge: metric.help or metric.title for metric in METRICS.values() if metric.gauge},
}


def _node_values(node: NodeView) -> dict[str, float | None]:
    """Return a node's gauge values by metric name. A value of None means that the series is omitted."""
    values: dict[str, float | None] = {
        "vagus_node_online": node.online,
        "vagus_node_report_age_seconds": node.report_age_s,
        "vagus_node_reports_lost": node.reports_lost,
        "vagus_node_drift": None if node.stale else len(node.drift),
        "vagus_node_generation": node.generation,
    }
    if node.report is None or node.stale:
        return values
    # Compute the values with the same functions as the charts, so that Prometheus and the charts agree.
    measured = scaled_values(node.report, None)
    values |= {
        metric.gauge: unscale(key, measured[key]) for key, metric in METRICS.items() if metric.gauge and key in measured
    }
    system = node.report.system
    if system is not None:
        values |= {
            "vagus_node_load1": system.load1,
            "vagus_node_cores": system.cores,
            "vagus_node_memory_bytes": system.memory_bytes,
            "vagus_node_memory_available_bytes": system.memory_available_bytes,
            "vagus_node_disk_used_ratio": max((disk.used for disk in system.disks), default=None),
        }
    return values


def _worst_value(ends: Iterable[Link], field: str) -> float | None:
    # An agent remembers the last round trip and jitter of a link that is down.
    values = [getattr(end, field) for end in ends if end.state is not LinkState.DOWN or field == "loss_60s"]
    numbers = [float(value) for value in values if value is not None]
    return max(numbers) if numbers else None


def _unproven(name: str, meaning: str, pairs: Iterable[PairView]) -> GaugeMetricFamily:
    gauge = _gauge(name, meaning, "path")
    links = (path for pair in pairs for path in pair.paths if not path.proven and path.verdict.state != "hidden")
    for path, count in sorted(Counter(link.path for link in links).items()):
        gauge.add_metric([path], count)
    return gauge


def _gauge(name: str, help_text: str, *labels: str) -> GaugeMetricFamily:
    return GaugeMetricFamily(name, help_text, labels=labels)


def _counter(name: str, help_text: str, *labels: str) -> CounterMetricFamily:
    return CounterMetricFamily(name, help_text, labels=labels)


def _single_gauge(name: str, help_text: str, value: float) -> GaugeMetricFamily:
    return GaugeMetricFamily(name, help_text, value=value)
