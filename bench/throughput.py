"""Measure a bulk TCP transfer while nothing is wrong, with packet copies on and with `copies.enabled = false`.

A node uploads to the VPS over the overlay, and the two settings take turns in the same fleet. Both tunnels are
wireguard-go. There are three uplinks:

  unlimited   a neighbour of the VPS, without delay. The CPU limits the transfer, so this shows what the rules cost.
  10, 1       a Pi at a round trip of 40 ms. Its router sends this many Mbit/s for both paths together, so every copy
              takes bandwidth from the transfer.

With `--compare access`, copies stay on, and `tailscale.enforce_access` takes turns under a policy of 50 single ports.
"""

from __future__ import annotations

import argparse
import os
import signal
import statistics
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

import table
from vagus_lab.copies import copied_bytes, copies_match, copy_reports
from vagus_lab.fleet import CONTROLLER, VPS, HistorySince, fleet, until, until_healthy
from vagus_lab.harness import HostSpec, Lab
from vagus_lab.harness.homes import HomesLab
from vagus_lab.harness.routers import RouterSpec
from vagus_lab.polling import DEFAULT_TIMEOUT_S

_PI, _NEIGHBOUR = HostSpec("pi", "home"), HostSpec("vps2", "cloud2")
_HOMES: Final = {_PI.site: RouterSpec(delay_s=0.02)}
UPLINKS: Final = ("unlimited", "10", "1")
_BULK: Final = Path(__file__).with_name("bulk.py")
_PORT: Final = 14003
_RULES: Final[list[object]] = [
    {"SrcIPs": ["*"], "DstPorts": [{"IP": "*", "Ports": {"First": port, "Last": port}}]}
    for port in range(_PORT - 98, _PORT + 1, 2)
]


class Transfer(NamedTuple):
    mbit_per_s: float
    transferred_bytes: int
    # The copies that both ends sent.
    copied_bytes: int
    # Whether vagus moved the pair to another path, although nothing was wrong.
    moved: bool


# Maps "on" and "off" to the transfers with that setting.
Transfers = dict[str, list[Transfer]]


def measure_uplink(lab: HomesLab, feature: str, uplink: str, rounds: int, seconds: float, queue_ms: int) -> Transfers:
    sender = _NEIGHBOUR.name if uplink == "unlimited" else _PI.name
    if uplink != "unlimited":
        shape = f"tc qdisc replace dev wan0 root tbf rate {uplink}mbit burst 4k latency {queue_ms}ms"
        lab.router(_PI.site).run(shape.split())
    transfers: Transfers = {"off": [], "on": []}
    for number in range(rounds):
        # Alternate the order, so that a drift in this machine's speed affects both settings alike.
        for setting in ("off", "on") if number % 2 else ("on", "off"):
            transfer = measure_transfer(lab, sender, seconds, feature, enabled=setting == "on")
            transfers[setting].append(transfer)
            figures = f"{transfer.mbit_per_s:.2f} Mbit/s, {transfer.copied_bytes / 1000:.0f} kB copied"
            progress = f"  {_title(uplink)}, {feature} {setting}: {figures}; load {os.getloadavg()[0]:.1f}"
            print(progress, file=sys.stderr, flush=True)
    return transfers


def measure_transfer(lab: Lab, sender: str, seconds: float, feature: str, *, enabled: bool) -> Transfer:
    settings, enforce = {"enabled": enabled or feature != "copies"}, enabled or feature != "access"
    for host in lab.hosts.values():
        lab.write_agent(host, {"copies": settings, "tailscale": {"enforce_access": enforce}})
        lab.process(host.name, "agent").signal(signal.SIGHUP)
    until_healthy(lab)
    if feature == "access":
        state = "enforced" if enforce else "not-enforced"
        until(lambda: all(node["report"]["access"]["state"] == state for node in fleet(lab)["nodes"]), state)
    until(
        lambda: copies_match(copy_reports(lab), sender, VPS.name, settings),
        lambda: f"the agents to apply {settings}: {copy_reports(lab)}",
    )
    # Otherwise TCP would start from what it learned in the previous transfer.
    lab[sender].run(["ip", "tcp_metrics", "flush", "all"])
    history, copied_before = HistorySince(lab), copied_bytes(lab, sender, VPS.name)
    argv = [sys.executable, "-I", "-S", _BULK, "receive", lab[sender].service, _PORT, seconds]
    bytes_per_s = float(lab[VPS.name].run([*map(str, argv)], timeout_s=seconds + DEFAULT_TIMEOUT_S).stdout)
    return Transfer(
        mbit_per_s=8 * bytes_per_s / 1e6,
        transferred_bytes=round(bytes_per_s * seconds),
        copied_bytes=copied_bytes(lab, sender, VPS.name) - copied_before,
        moved=bool(history.moves((sender, VPS.name))),
    )


def show(feature: str, measured: Mapping[str, Transfers]) -> None:
    rows = []
    for uplink, transfers in measured.items():
        off, on = transfers["off"], transfers["on"]
        copied = sum(transfer.copied_bytes for transfer in on)
        rows.append(
            [
                _title(uplink),
                _rates(off),
                _rates(on),
                f"{_median_rate(on) / _median_rate(off):.2f}",
                f"{copied / len(on) / 1000:.0f}",
                f"{100 * copied / sum(transfer.transferred_bytes for transfer in on):.1f} %",
                ", ".join(str(sum(transfer.moved for transfer in runs)) for runs in (off, on)),
            ]
        )
    columns = ["uplink", f"{feature} off", f"{feature} on", "on ÷ off", "kB copied", "of the data", "moves off, on"]
    table.show("Mbit/s: median (lowest to highest), and the copies in an average transfer", columns, rows)


def _title(uplink: str) -> str:
    return uplink if uplink == "unlimited" else f"{uplink} Mbit/s"


def _median_rate(transfers: Sequence[Transfer]) -> float:
    return statistics.median(transfer.mbit_per_s for transfer in transfers)


def _rates(transfers: Sequence[Transfer]) -> str:
    spread = table.spread([transfer.mbit_per_s for transfer in transfers])
    return f"{spread['median']:.2f} ({spread['min']:.2f} to {spread['max']:.2f})"


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="bench/throughput", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--uplink", choices=UPLINKS, action="extend", nargs="+", help="measure only these uplinks")
    parser.add_argument("--compare", choices=("copies", "access"), default="copies", help="what to turn on and off")
    parser.add_argument("--rounds", type=int, default=3, help="transfers with each setting (default 3)")
    parser.add_argument("--seconds", type=float, default=10.0, help="length of a transfer (default 10)")
    parser.add_argument("--queue-ms", type=int, default=200, help="length of the router's queue (default 200)")
    parser.add_argument("--json", type=Path, metavar="FILE")
    options = parser.parse_args()
    for option, value in (
        ("--rounds", options.rounds),
        ("--seconds", options.seconds),
        ("--queue-ms", options.queue_ms),
    ):
        if not value > 0:
            parser.error(f"{option} {value:g}: the value must be greater than 0")
    lab = HomesLab((VPS, _NEIGHBOUR, _PI), _HOMES, controller=CONTROLLER)
    lab.filter_rules = _RULES if options.compare == "access" else None
    with lab:
        lab.start_broker()
        lab.start_agents()
        lab.start_controller()
        until_healthy(lab)
        for sender in (lab[_NEIGHBOUR.name], lab[_PI.name]):
            sender.python(_BULK, "send", sender.service, _PORT, name="bulk")
            until(lambda sender=sender: sender.is_listening(_PORT), f"the server on {sender.name}")
        measured = {
            uplink: measure_uplink(lab, options.compare, uplink, options.rounds, options.seconds, options.queue_ms)
            for uplink in UPLINKS
            if uplink in (options.uplink or UPLINKS)
        }
    show(options.compare, measured)
    table.write(
        options.json,
        {
            uplink: {setting: [transfer._asdict() for transfer in runs] for setting, runs in transfers.items()}
            for uplink, transfers in measured.items()
        },
    )


if __name__ == "__main__":
    main()
