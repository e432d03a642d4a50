"""The faults of Kubernetes, the CPU and the clock."""

from __future__ import annotations

from collections.abc import Iterator
from shlex import quote
from typing import Any, Final, NamedTuple

from vagus_faults.eviction import disks_of, find_kubelet
from vagus_faults.observation import Observation
from vagus_faults.spec import AT_ONCE, FaultSpec, Timing
from vagus_faults.specs.network import follows_line, nodes_without, other_nodes, remaining_hold
from vagus_protocol.durations import seconds
from vagus_protocol.phrases import join_and

# A clock's error in seconds at which the fault begins and ends.
_CLOCK_ERROR_S: Final = 5.0, 3.0
# Seconds for which the API server may be down. k3s needs minutes to restart on a Pi.
_API_SERVER_S: Final = 240.0


class ApiServerDown(NamedTuple):
    error: str
    nodes: tuple[str, ...]


class NodePressure(NamedTuple):
    conditions: tuple[str, ...]


class DiskPressure(NamedTuple):
    conditions: tuple[str, ...]
    mount: str
    used: float


class BusyCpu(NamedTuple):
    busy_s: float
    process: str


class StolenCpu(NamedTuple):
    lasted_s: float


class WrongClock(NamedTuple):
    ahead_s: float


def _no_api_server(seen: Observation) -> Iterator[tuple[str, ApiServerDown]]:
    error = seen.around.api_error
    if nodes := nodes_without(seen, "kubernetes-api-failure", "kubernetes", is_lost=bool(error)):
        yield "kubernetes", ApiServerDown(error, nodes)


def _disk_pressure(seen: Observation) -> Iterator[tuple[str, DiskPressure]]:
    conditions = seen.around.pressures or ()
    if "DiskPressure" in conditions and (kubelet := find_kubelet(seen)) is not None:
        for disk in disks_of(kubelet, seen)[:1]:
            yield "kubernetes", DiskPressure(conditions, disk.mount, disk.used)


def _busy_cpu(seen: Observation) -> Iterator[tuple[str, BusyCpu]]:
    """A load spike has its own incident, which names the same process.

    An open fault lasts as long as the busy period. After a crash, the saved length of that period may be too short.
    """
    cpu, system = seen.trends.cpu, seen.system
    is_busy = cpu.busy_s > 0 if seen.is_open("busy-cpu", "cpu") else cpu.is_unusual and not seen.around.has_load_spike
    if system is not None and is_busy and not cpu.is_workload:
        top = max((*system.busiest, *system.processes), key=lambda process: process.cpu, default=None)
        yield "cpu", BusyCpu(cpu.busy_s, top.name if top is not None and top.cpu >= system.cores / 5 else "")


def _stolen_cpu(seen: Observation) -> Iterator[tuple[str, StolenCpu]]:
    if seen.system is not None and (lasted_s := seen.around.stalls.get("steal")):
        yield "cpu", StolenCpu(lasted_s)


def _wrong_clock(seen: Observation) -> Iterator[tuple[str, WrongClock]]:
    if (clock := seen.report.clock) is None or follows_line(seen, "wrong-clock", "clock"):
        return
    error_s = seen.fleet.clock.error_s(seen.node, clock, seen.around.wall_offset, seen.now)
    if error_s is not None and abs(error_s) >= _CLOCK_ERROR_S[seen.is_open("wrong-clock", "clock")]:
        yield "clock", WrongClock(round(error_s))


SPECS: Final[tuple[FaultSpec[Any], ...]] = (
    FaultSpec(
        code="kubernetes-api-failure",
        find=_no_api_server,
        facts=ApiServerDown,
        fixed_subject="kubernetes",
        is_hidden=lambda seen, _: bool(seen.around.api_error),
        timing=Timing(hold_s=_API_SERVER_S),
        shorter_hold=remaining_hold("kubernetes", _API_SERVER_S),
        title="{node} cannot reach the Kubernetes API",
        recovery="{node} reaches the Kubernetes API again",
        detail=lambda api: ", and ".join(filter(None, (api.error, other_nodes(api.nodes)))),
        impact="pods may not start or move",
        remedy=lambda _: "run `sudo kubectl get --raw /readyz` on a server, and check the log of k3s or the kubelet",
        is_remedy_local=False,
        blocks_upgrade=True,
    ),
    FaultSpec(
        code="kubernetes-pressure",
        find=_disk_pressure,
        facts=DiskPressure,
        fixed_subject="kubernetes",
        is_hidden=lambda seen, _: seen.around.pressures is None,
        is_gone=lambda seen, _: not seen.around.is_kubernetes_node,
        title="Kubernetes is short of resources on {node}",
        recovery="Kubernetes has enough resources on {node} again",
        detail=lambda node: (
            f"the Node has {join_and(list(node.conditions))}, and disk {node.mount} is {node.used:.0%} full"
        ),
        impact="pods may be evicted",
        remedy=lambda node: f"run `sudo du -xh -d2 {quote(node.mount)} | sort -h | tail` to see what takes the space",
    ),
    FaultSpec(
        code="kubernetes-pressure",
        find=lambda seen: [("kubernetes", NodePressure(seen.around.pressures))] if seen.around.pressures else [],
        facts=NodePressure,
        fixed_subject="kubernetes",
        is_hidden=lambda seen, _: seen.around.pressures is None,
        is_gone=lambda seen, _: not seen.around.is_kubernetes_node,
        title="Kubernetes is short of resources on {node}",
        recovery="Kubernetes has enough resources on {node} again",
        detail=lambda node: f"the Node has {join_and(list(node.conditions))}",
        impact="pods may be evicted",
        remedy=lambda _: "run `sudo kubectl describe nodes` on a server to see what has run low",
        is_remedy_local=False,
    ),
    FaultSpec(
        code="busy-cpu",
        find=_busy_cpu,
        facts=BusyCpu,
        earlier_s=lambda _seen, _subject, cpu: cpu.busy_s,
        is_accepted=lambda seen, _: seen.trends.cpu.is_workload,
        fixed_subject="cpu",
        # No hold time is needed: `cpu.py` reports a busy CPU only after an hour or more.
        timing=AT_ONCE,
        title="the CPU stays busy on {node}",
        recovery="the CPU on {node} is no longer busy",
        detail=lambda cpu: (
            f"all cores have been in use for {seconds(cpu.busy_s)}"
            + (f", and {cpu.process} uses the most" if cpu.process else "")
        ),
        remedy=lambda _: "run `top`, and stop a process that is stuck",
        can_be_harmless=True,
    ),
    FaultSpec(
        code="stolen-cpu",
        find=_stolen_cpu,
        facts=StolenCpu,
        earlier_s=lambda _seen, _subject, cpu: cpu.lasted_s,
        fixed_subject="cpu",
        is_hidden=lambda seen, _: seen.system is None or "steal" in seen.around.stalls,
        # No hold time is needed: `load/stall.py` reports CPU steal only after an hour or more.
        timing=AT_ONCE,
        title="{node} loses most of its CPU to its host",
        recovery="{node} no longer loses most of its CPU",
        detail=lambda cpu: f"CPU steal has been above 50% for {seconds(cpu.lasted_s)}",
        impact="everything on it is slow",
        remedy=lambda _: "check the server's CPU credits or limit with its provider, and reduce its work or resize it",
        is_remedy_local=False,
        can_be_harmless=True,
    ),
    FaultSpec(
        code="wrong-clock",
        find=_wrong_clock,
        facts=WrongClock,
        fixed_subject="clock",
        is_hidden=lambda seen, _: seen.report.clock is None,
        # systemd-timesyncd asks its server at least every 34 minutes.
        timing=Timing(hold_s=2400.0),
        title="the clock is wrong on {node}",
        recovery="the clock on {node} is right again",
        detail=lambda clock: (
            f"it is {seconds(abs(clock.ahead_s))} {'ahead of' if clock.ahead_s > 0 else 'behind'} the fleet's"
        ),
        remedy=lambda _: "run `sudo timedatectl set-ntp true`. If its time is right, check the controller's clock",
    ),
)
