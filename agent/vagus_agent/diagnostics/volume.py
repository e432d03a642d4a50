"""Estimates an agent's daily traffic from its configuration, in MB on the wire including tunnel overhead."""

from __future__ import annotations

from vagus_agent.base.schedule import periods
from vagus_agent.config import Config, Peer, ReportConfig
from vagus_agent.links import pace
from vagus_agent.links.probe_schedule import LISTENER_FACTOR
from vagus_agent.uplink import report

_DAY_S = 86400.0
_MB = 1e6
# The size in bytes of a probe or echo, including WireGuard's overhead.
_PROBE_BYTES = 176
# A report's size in bytes: a fixed part for the machine, plus an amount per link.
_REPORT_BYTES, _LINK_BYTES = 1300, 260
# The same for a compressed report.
_COMPRESSED_BYTES, _COMPRESSED_LINK_BYTES = 1000, 40
# The bytes that headers, acknowledgements and the MQTT ping add to each report.
_OVERHEAD_BYTES = 600
# The bytes that one heartbeat of etcd puts on the wire: the request, the response, and a TCP acknowledgement for each.
ETCD_HEARTBEAT_BYTES = 800
# The daily MB of health checks and reads between two idle etcd members.
ETCD_IDLE_MB = 300


def etcd_mb(heartbeat_s: float) -> float:
    """Return the daily traffic between etcd's leader and one follower in MB, without any writes."""
    return ETCD_IDLE_MB + ETCD_HEARTBEAT_BYTES * _DAY_S / heartbeat_s / _MB


def reports_mb(config: Config) -> float:
    links = sum(len(config.paths_to(peer)) for peer in config.peers)
    size = _REPORT_BYTES + _LINK_BYTES * links
    sent = _COMPRESSED_BYTES + _COMPRESSED_LINK_BYTES * links if config.mqtt.protocol == "5" else size
    is_default = config.report.interval_s == ReportConfig().interval_s
    interval_s = report.report_interval(periods.CALM_REPORT_S if is_default else config.report.interval_s, size)
    return (sent + _OVERHEAD_BYTES) / interval_s * _DAY_S / _MB


def probes_mb(config: Config, peer: Peer, *, watched: bool, busy: bool = False, protected: bool = False) -> float:
    """Return the daily traffic of probes and their replies between this node and `peer`, in MB, over all paths."""
    total = 0.0
    for index, path in enumerate(config.paths_to(peer)):
        interval_s = pace.probe_interval(
            path.idle_interval_s,
            config.probe.quiet_interval_s,
            watched=watched,
            carries=index == 0,
            down=False,
            busy=busy,
        )
        if index == 0 and not pace.can_fail_over(config, peer):
            quiet_s = config.probe.quiet_interval_s
            interval_s = pace.monitored_interval(path.idle_interval_s, quiet_s, busy=watched or busy, down_s=None)
        elif protected:
            interval_s = pace.protected_interval(interval_s, config.probe.quiet_interval_s)
        # Both ends send a probe unless one of them listens, and each probe gets an echo.
        listens = index == 0 and not (watched or busy) and interval_s >= pace.LISTENS_FROM_S
        probes = 1 + 1 / LISTENER_FACTOR if listens else 2
        total += 2 * probes * _PROBE_BYTES * _DAY_S / interval_s
    return total / _MB
