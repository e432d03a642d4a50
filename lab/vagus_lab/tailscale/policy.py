"""Sets the access rules of a tailnet with real Tailscale, and finds out which connections they let through."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle
from typing import Final, NamedTuple

from vagus_agent.overlay.policy import TailnetPolicy, parse_rule
from vagus_agent.overlay.saved_policy import PolicyFile
from vagus_lab.fleet import until
from vagus_lab.harness.hosts import LabHost
from vagus_lab.tailscale.fleet import HERE, TailscaleLab

# Each call of `answered` takes the next block of 500 source ports, below the kernel's ephemeral ports.
_first_ports: Final = cycle(range(10_000, 32_000, 500))


class Attempt(NamedTuple):
    client: str
    protocol: str
    source: str
    destination: str
    port: int = 0


def set_rules(lab: TailscaleLab, rules: Mapping[str, Sequence[object]]) -> None:
    """Give each named host its rules, in Tailscale's format, and wait until its agent has applied and saved them.

    The hosts get no more news about their peers afterwards, so call this only once the tailnet is complete.
    """
    for name, own in rules.items():
        send_rules(lab, name, own)
    for name, own in rules.items():
        wanted = tuple(parse_rule(rule, {}) for rule in own)
        until(lambda name=name, wanted=wanted: saved_policy(lab[name]).rules == wanted, f"{name} has its new rules")


def send_rules(lab: TailscaleLab, name: str, rules: Sequence[object]) -> None:
    staging = lab.dir / f"{name}.new"
    staging.write_text(json.dumps(rules))
    staging.rename(staging.with_suffix(".acl"))


def saved_policy(host: LabHost) -> TailnetPolicy:
    return until(PolicyFile(str(host.directory / "agent-state")).load, f"{host.name} has saved its rules")


def serve(host: LabHost, addresses: Iterable[str], ports: Iterable[int], *, pod: str = "") -> None:
    """Answer TCP and UDP on the host, or in one of its pods."""
    argv = [sys.executable, "-I", "-S", str(HERE / "reach.py"), "serve", ",".join(addresses), *map(str, ports)]
    server = host.spawn(["ip", "netns", "exec", pod, *argv] if pod else argv, name=f"reach-{pod}")
    until(lambda: "ready" in server.tail(), server.tail)


def answered(lab: TailscaleLab, attempts: Iterable[Attempt]) -> set[Attempt]:
    """Make each attempt once, and return those that succeeded. On a busy machine, an allowed attempt can time out."""
    by_client: dict[str, list[Attempt]] = {}
    for attempt in attempts:
        by_client.setdefault(attempt.client, []).append(attempt)

    def run(client: str, first_port: int) -> list[Attempt]:
        lab[client].run(["sysctl", "-qw", "net.ipv4.ping_group_range=0 0"])
        argv = [sys.executable, "-I", "-S", str(HERE / "reach.py"), "try", str(first_port)]
        output = lab[client].run(argv, input=json.dumps([attempt[1:] for attempt in by_client[client]])).stdout
        return [by_client[client][position] for position in json.loads(output)]

    with ThreadPoolExecutor() as pool:
        return {
            attempt for found in pool.map(run, by_client, [next(_first_ports)] * len(by_client)) for attempt in found
        }
