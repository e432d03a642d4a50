"""Measure the memory, CPU and traffic of an agent in a steady state.

The agent probes four peers over two paths, at the rate used for pairs with traffic. There are five hosts, with TLS and
a report every 2 s; three also run an etcd member that their agent probes. Agents are installed as on a real node: vagus
or vagus[etcd], alone in a virtual environment.

The baseline is prometheus-node-exporter, scraped every 2 s over loopback. Memory and CPU are the kernel's figures for
each process. nftables counts the bytes on one host, both as IP packets and as the tunnel packets that carry them.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import table
from until import until
from vagus_agent.config import ProbeConfig
from vagus_lab.harness import HostSpec, Lab
from vagus_lab.harness.hosts import INTERFACE, PORT, LabHost, PathName
from vagus_lab.harness.services import FLEET, MQTT_PORT, MQTT_TLS_PORT
from vagus_protocol import topics

ROOT = Path(__file__).parents[1]
VPS, MEMBERS, PLAIN = "vps", ("pi-a", "pi-b", "pi-c"), "pi-d"
HOSTS = (
    HostSpec(VPS, "cloud", frozenset({"broker", "controller"})),
    *(HostSpec(name, name, frozenset({"etcd"})) for name in MEMBERS),
    HostSpec(PLAIN, PLAIN),
)
SCRAPE_S = 2.0
EXPORTER_PORT = 9100
DAY_S = 86400.0
# WireGuard's overhead per packet over IPv4, in bytes: 20 for IP, 8 for UDP, 32 for WireGuard. Padding to a multiple of
# 16 bytes is not included.
WIREGUARD_BYTES = 60
MB = 2**20
_SETTLE_S = 60.0
_WARM_UP_S = 20.0


def install(directory: Path, requirement: str) -> Path:
    """Install `requirement` (a path, with extras) into a new virtual environment, and return its vagus-agent."""
    _echo(f"installing {requirement}")
    subprocess.run([sys.executable, "-m", "venv", str(directory)], check=True)
    pip = [str(directory / "bin" / "pip"), "install", "--quiet", "--disable-pip-version-check"]
    subprocess.run([*pip, requirement], check=True)
    return directory / "bin" / "vagus-agent"


def start_agents(lab: Lab, directory: Path) -> None:
    plain = install(directory / "plain", f"{ROOT}")
    with_etcd = install(directory / "etcd", f"{ROOT}[etcd]")
    for host in lab.hosts.values():
        agent = with_etcd if "etcd" in host.roles else plain
        host.spawn([str(agent), "run", "--config", str(lab.write_agent(host))], name="agent")


@dataclass(frozen=True)
class Usage:
    """A process's resource usage at one moment.

    Memory is in bytes. CPU seconds and context switches are totals over all threads since the process started.
    """

    at: float
    rss: int
    pss: int
    anonymous: int
    threads: int
    cpu_s: float
    switches: int


def read_usage(pid: int) -> Usage:
    status = _parse_fields(Path(f"/proc/{pid}/status").read_text())
    memory = _parse_fields(Path(f"/proc/{pid}/smaps_rollup").read_text())
    switches = 0
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):
            fields = _parse_fields((thread / "status").read_text())
            switches += int(fields["voluntary_ctxt_switches"]) + int(fields["nonvoluntary_ctxt_switches"])
    return Usage(
        at=time.monotonic(),
        rss=_parse_kilobytes(status["VmRSS"]),
        pss=_parse_kilobytes(memory["Pss"]),
        anonymous=_parse_kilobytes(status["RssAnon"]),
        threads=int(status["Threads"]),
        # The expression computes the ID of the process's CPU clock, as clock_getcpuclockid(3) does. That clock includes
        # finished threads, which matters because the agent starts several threads per second.
        cpu_s=time.clock_gettime(~pid << 3 | 2),
        switches=switches,
    )


def _parse_fields(text: str) -> dict[str, str]:
    return {name: value.strip() for name, _, value in (line.partition(":") for line in text.splitlines())}


def _parse_kilobytes(value: str) -> int:
    return int(value.removesuffix(" kB")) * 1024


# Maps a counter's key to (packets, bytes).
Counts = Mapping[tuple[str, ...], tuple[int, int]]


class Counters:
    """Counts packets and bytes on one host with nftables.

    Keys are ("mqtt", way), or (kind, peer, path, way). `way` is "in" or "out". `kind` is "probe" for all packets to the
    probe port, "idle" for probes without their echoes, or "tunnel" for encrypted WireGuard packets.
    """

    def __init__(self, host: LabHost, peers: Sequence[LabHost]) -> None:
        self._host = host
        self._keys: dict[str, tuple[str, ...]] = {}
        port = ProbeConfig().port
        rules: dict[str, list[str]] = {"in": [], "out": []}
        for direction, peer_match, port_match, device in (
            ("in", "ip saddr", "sport", "iifname"),
            ("out", "ip daddr", "dport", "oifname"),
        ):
            rules[direction].append(f"tcp {port_match} {MQTT_TLS_PORT} counter name {self._counter('mqtt', direction)}")
            for peer in peers:
                for path, interface in INTERFACE.items():
                    probe = f'{device} "{interface}" {peer_match} {peer.service} udp dport {port}'
                    # A probe packet starts with a 4-byte magic number, and the next byte is the packet type. Type 1 is
                    # a probe, and type 4 is a probe that expects no echo.
                    rules[direction] += [
                        f"{probe} counter name {self._counter('probe', peer.name, path, direction)}",
                        f"{probe} @th,96,8 {{ 1, 4 }} counter name {self._counter('idle', peer.name, path, direction)}",
                        f"{peer_match} {peer.underlay} udp dport {PORT[path]} "
                        f"counter name {self._counter('tunnel', peer.name, path, direction)}",
                    ]
        chains = [
            f"chain {direction} {{ type filter hook {hook} priority 300; policy accept;\n"
            + "\n".join(rules[direction])
            + "\n}"
            for direction, hook in (("in", "input"), ("out", "output"))
        ]
        counters = [f"counter {name} {{ }}" for name in self._keys]
        script = "table inet footprint {\n" + "\n".join([*counters, *chains]) + "\n}\n"
        host.run(["nft", "-f", "-"], input=script)

    def _counter(self, *key: str) -> str:
        name = f"c{len(self._keys)}"
        self._keys[name] = key
        return name

    def read(self) -> Counts:
        output = self._host.run(["nft", "-j", "list", "counters", "table", "inet", "footprint"]).stdout
        counters = (entry["counter"] for entry in json.loads(output)["nftables"] if "counter" in entry)
        return {self._keys[entry["name"]]: (entry["packets"], entry["bytes"]) for entry in counters}


class Rates:
    """Packet and byte rates per second, computed from two readings of the counters."""

    def __init__(self, before: Counts, after: Counts, seconds: float) -> None:
        self._rates = {
            key: tuple((new - old) / seconds for old, new in zip(before[key], after[key], strict=True)) for key in after
        }

    def packets(self, *key: str) -> float:
        return self._sum(key, 0)

    def bytes(self, *key: str) -> float:
        return self._sum(key, 1)

    def _sum(self, key: tuple[str, ...], part: int) -> float:
        """Sum the packet rates (`part` 0) or byte rates (`part` 1) of all keys that start with `key`."""
        return sum(rate[part] for rate_key, rate in self._rates.items() if rate_key[: len(key)] == key)


def summarize_processes(samples: Mapping[str, Sequence[tuple[Usage, Usage]]]) -> dict[str, dict[str, dict[str, float]]]:
    """Summarize resource usage by table row and metric. Each sample is a (before, after) pair for one process."""
    figures = {}
    for name, windows in samples.items():
        figures[name] = {
            "rss_mb": table.spread([after.rss / MB for _, after in windows]),
            "pss_mb": table.spread([after.pss / MB for _, after in windows]),
            "anonymous_mb": table.spread([after.anonymous / MB for _, after in windows]),
            "cpu_percent": table.spread([100 * (b.cpu_s - a.cpu_s) / (b.at - a.at) for a, b in windows]),
            "threads": table.spread([after.threads for _, after in windows]),
            "switches_per_s": table.spread([(b.switches - a.switches) / (b.at - a.at) for a, b in windows]),
        }
    return figures


def measure(lab: Lab, seconds: float, count: int) -> dict[str, object]:
    exporter = lab[PLAIN].spawn(
        ["prometheus-node-exporter", f"--web.listen-address=127.0.0.1:{EXPORTER_PORT}"], name="node-exporter"
    )
    until(lambda: lab[PLAIN].is_listening(EXPORTER_PORT), "prometheus-node-exporter listens", _SETTLE_S)
    metrics = lab.publish(lab[PLAIN], EXPORTER_PORT) + "/metrics"
    rows = {
        "agent": [lab.process(name, "agent").pid for name in (PLAIN, VPS)],
        "agent, with etcd": [lab.process(name, "agent").pid for name in MEMBERS],
        "prometheus-node-exporter": [exporter.pid],
    }
    counters = Counters(lab[PLAIN], lab.others(lab[PLAIN]))
    _echo(f"warming up for {_WARM_UP_S:.0f} s")
    _scrape_for(_WARM_UP_S, metrics)
    samples: dict[str, list[tuple[Usage, Usage]]] = {name: [] for name in rows}
    loads = []
    started_at, initial_counts = time.monotonic(), counters.read()
    for number in range(count):
        before = {pid: read_usage(pid) for pids in rows.values() for pid in pids}
        _scrape_for(seconds / count, metrics)
        for name, pids in rows.items():
            samples[name] += [(before[pid], read_usage(pid)) for pid in pids]
        loads.append(os.getloadavg()[0])
        _echo(f"sample {number + 1}/{count}, load {loads[-1]:.2f}")
    rates = Rates(initial_counts, counters.read(), time.monotonic() - started_at)
    return {
        "seconds": seconds,
        "load": table.spread(loads),
        "processes": summarize_processes(samples),
        "bytes": _traffic_figures(lab, rates),
    }


def _traffic_figures(lab: Lab, rates: Rates) -> dict[str, float]:
    # Measure the links to the etcd members, which carry only probes. The links to the broker's host also carry MQTT.
    links: list[tuple[str, PathName]] = [(name, path) for name in MEMBERS for path in INTERFACE]
    sent = table.spread([rates.packets("idle", *link, "out") for link in links])
    return {
        "report_payload": float(len(_capture_report(lab))),
        "mqtt_per_day": rates.bytes("mqtt") * DAY_S,
        "mqtt_in_tunnel_per_day": (rates.bytes("mqtt") + WIREGUARD_BYTES * rates.packets("mqtt")) * DAY_S,
        "link_probes_per_s": sent["median"],
        "link_probes_per_s_min": sent["min"],
        "link_probes_per_s_max": sent["max"],
        "link_per_day": sum(rates.bytes("probe", *link) for link in links) / len(links) * DAY_S,
        "link_in_tunnel_per_day": sum(rates.bytes("tunnel", *link) for link in links) / len(links) * DAY_S,
    }


def _capture_report(lab: Lab) -> bytes:
    """Capture one agent report from the broker, exactly as it was published."""
    broker = lab.host_with_role("broker")
    credentials = ["-u", "controller", "-P", lab.passwords["controller"]]
    argv = ["mosquitto_sub", "-h", "127.0.0.1", "-p", str(MQTT_PORT), *credentials, "-W", "10", "-C", "1"]
    return broker.run([*argv, "-t", topics.node(FLEET, PLAIN, "report")]).stdout.strip().encode()


def _scrape_for(seconds: float, url: str) -> None:
    end = time.monotonic() + seconds
    while (now := time.monotonic()) < end:
        with urllib.request.urlopen(url, timeout=5) as response:
            response.read()
        time.sleep(max(0.0, min(now + SCRAPE_S, end) - time.monotonic()))


def _is_settled(lab: Lab) -> bool:
    pairs = lab.api("/api/v1/fleet")["pairs"]
    return bool(pairs) and all(
        pair["status"] == "settled" and all(path["proven"] for path in pair["paths"]) for pair in pairs
    )


def _echo(text: str) -> None:
    print(f"  {text}", file=sys.stderr, flush=True)


BUDGETS = {"agent": (36.0, 1.5), "agent, with etcd": (54.0, 1.5)}


def show(figures: Mapping[str, Any]) -> None:
    rows = []
    for name, row in figures["processes"].items():
        rss, cpu = BUDGETS.get(name, (None, None))
        rows.append(
            [
                name,
                _format_spread(row["rss_mb"], 1),
                f"{rss:.0f}" if rss else "",
                _format_spread(row["pss_mb"], 1),
                _format_spread(row["anonymous_mb"], 1),
                _format_spread(row["cpu_percent"], 2),
                f"{cpu:.1f}" if cpu else "",
                f"{row['threads']['median']:.0f}",
                f"{row['switches_per_s']['median']:.0f}",
            ]
        )
    load = figures["load"]
    table.show(
        f"footprint in a steady state, medians (range); {figures['seconds']:.0f} s, "
        f"load average {_format_spread(load, 1)}",
        ["", "RSS MB", "allowed", "PSS MB", "anonymous MB", "CPU %", "allowed", "threads", "switches/s"],
        rows,
    )
    bytes_ = figures["bytes"]
    table.show(
        "bytes, both directions",
        ["", "MB a day, IP packets", "MB a day, in a tunnel", ""],
        [
            [
                "reports (MQTT, TLS)",
                f"{bytes_['mqtt_per_day'] / 1e6:.1f}",
                f"{bytes_['mqtt_in_tunnel_per_day'] / 1e6:.1f}",
                f"one report: {bytes_['report_payload']:.0f} bytes of JSON",
            ],
            [
                "probes of one link",
                f"{bytes_['link_per_day'] / 1e6:.1f}",
                f"{bytes_['link_in_tunnel_per_day'] / 1e6:.1f}",
                f"{bytes_['link_probes_per_s']:.2f} ({bytes_['link_probes_per_s_min']:.2f}–"
                f"{bytes_['link_probes_per_s_max']:.2f}) probes a second from this end, bursts included",
            ],
        ],
    )


def _format_spread(stats: Mapping[str, float], digits: int) -> str:
    return f"{stats['median']:.{digits}f} ({stats['min']:.{digits}f}–{stats['max']:.{digits}f})"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=60.0, help="how long to measure (default 60)")
    parser.add_argument("--samples", type=int, default=6, help="number of samples within that time (default 6)")
    parser.add_argument("--json", type=Path, metavar="FILE")
    options = parser.parse_args()
    with (
        tempfile.TemporaryDirectory(prefix="vagus-footprint-") as directory,
        Lab(HOSTS, tls=True, agent={"probe": {"quiet_interval_s": 0.05}}) as lab,
    ):
        lab.start_broker()
        start_agents(lab, Path(directory))
        lab.wait_routed()
        lab.start_etcd()
        lab.start_controller()
        try:
            until(lambda: _is_settled(lab), "the lab has settled", _SETTLE_S)
        except TimeoutError as error:
            raise SystemExit(str(error)) from None
        figures = measure(lab, options.seconds, options.samples)
    show(figures)
    table.write(options.json, figures)


if __name__ == "__main__":
    main()
