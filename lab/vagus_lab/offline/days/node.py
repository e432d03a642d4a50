"""A modelled agent whose machine boots, loses its line, and shows the symptoms of a schedule's faults."""

from __future__ import annotations

import math
from collections.abc import Set
from typing import Final, Protocol

from msgspec.structs import replace

from vagus_agent.config import Config
from vagus_agent.uplink import report
from vagus_agent.uplink.batching import ReportTiming
from vagus_lab.offline.days.etcd import ModelledEtcd
from vagus_lab.offline.days.pace import SlowingTimer
from vagus_lab.offline.days.schedule import DAY, FAULTS, NO_LINE, NO_POWER
from vagus_lab.offline.modelled_agent import AgentWorld, ModelledAgent
from vagus_protocol import messages as m
from vagus_protocol import topics
from vagus_protocol.codec import encode

# Seconds between reports, by the seconds since the last change. The controller accepts at most 300.
_PERIODS: Final = {0: 2, 16: 10, 60: 30, 330: 300}
# The machine's uptime when its agent starts.
_BOOT_S: Final = 12.0
# The range of seconds after which the broker notices a broken connection.
_KEEPALIVE_S: Final = (9.0, 18.0)
_IDLE_TASKS: Final = 0.3
# The program behind each kind of load, and its number of tasks.
_PROGRAMS: Final = {"overload": ("ffmpeg", 17.0), "backup-job": ("restic", 10.0), "workload": ("prometheus", 8.0)}
_BUSY_CARD: Final = m.DiskIo(device="mmcblk0", busy=1.0, read_bps=2e7, await_s=0.15)
_STALLED_CARD: Final = m.DiskIo(device="mmcblk0", busy=1.0, write_bps=800.0, await_s=10.0)
_STALLED_TASKS: Final = 11
# The seconds that Tailscale's relay adds to a round trip.
_DERP_S: Final = 0.07
_LOAD_AVERAGES_S: Final = (60, 300, 900)


class NodeWorld(AgentWorld, Protocol):
    etcd: ModelledEtcd
    retained: dict[str, bytes]

    def is_relayed(self, node: str, peer: str) -> bool: ...


class ScheduledNode(ModelledAgent):
    """Wake the `timer` of this node and of its peers before each `apply`. `active` holds the kinds of its events."""

    _world: NodeWorld

    def __init__(self, world: NodeWorld, config: Config, key: bytes) -> None:
        super().__init__(world, config, key)
        self.timer = SlowingTimer(world, _PERIODS, self._report, phase_s=0.25)
        self.active: Set[str] = frozenset()
        self.key_expires_at: float | None = None
        self._is_connected = True
        self._boots = self._connections = self._oom_kills = 0
        self._booted_at, self._measured_at = world.now - DAY, world.now
        self._loads = [_IDLE_TASKS] * 3

    @property
    def session(self) -> str:
        return f"{self.name}-{self._boots}"

    @property
    def boot_id(self) -> str:
        return f"{self._boots:08x}{super().boot_id[8:]}"

    def start(self) -> None:
        self._announce()
        self.timer.wake()

    def apply(self, active: Set[str]) -> None:
        began, self.active = active - self.active, active
        if "reboot" in began:
            self.stop()
            self._is_connected = False
        if not self.has_power and active.isdisjoint(NO_POWER):
            self._boot()
        self.has_power = self.is_running = active.isdisjoint(NO_POWER)
        self.has_line, self.has_overlay = active.isdisjoint(NO_LINE), "tailscale-down" not in active
        self.failed_units = tuple(sorted(FAULTS[kind].topic for kind in active if kind.endswith("-fails")))
        self.disk_used = 1.0 if "disk-full" in active else 0.91 if "disk-low" in active else 0.31
        self._oom_kills += "oom-kill" in began
        if self._is_connected and not self._can_connect:
            self._is_connected = False
            will = encode(report.last_will(self.config, self.session))
            self._world.after(self._random.uniform(*_KEEPALIVE_S), self._send_will, will, self._connections)
        elif not self._is_connected:
            self._world.after(self._random.uniform(1, 4), self._connect)

    def on_roster(self, payload: bytes) -> None:
        if self._is_connected:
            before = self.peers
            super().on_roster(payload)
            if self.peers != before:
                self.timer.wake()

    def on_desired(self, payload: bytes) -> None:
        if self._is_connected:
            before = self._paths
            super().on_desired(payload)
            if self._paths != before:
                self.timer.wake()

    @property
    def _can_connect(self) -> bool:
        return self.has_power and self.has_line and (self.has_overlay or len(self.config.paths) > 1)

    def _boot(self) -> None:
        self._boots += 1
        self._booted_at = self._world.now - _BOOT_S
        self._seq = self._event_seq = self._oom_kills = 0
        self._links.clear()

    def _connect(self) -> None:
        if self._is_connected or not self._can_connect:
            return
        self._is_connected = True
        self._connections += 1
        self._announce()
        retained, fleet = self._world.retained, self.config.fleet
        self.on_roster(retained[topics.roster(fleet, self.name)])
        self.on_desired(retained[topics.node(fleet, self.name, "desired")])

    def _send_will(self, will: bytes, connection: int) -> None:
        if connection == self._connections:
            super()._publish("presence", will, retain=True)

    def _publish(self, leaf: topics.NodeLeaf, payload: bytes, *, retain: bool = False) -> None:
        if self._is_connected:
            super()._publish(leaf, payload, retain=retain)

    def _report(self, period_s: float) -> None:
        if self.has_power:
            self._probe_links()
        if self._is_connected:
            message = self._next_report(self._system(), ReportTiming(period_s, period_s - _PERIODS[0], ()))
            self._publish("report", encode(message))

    def _next_report(self, system: m.System, timing: ReportTiming) -> m.Report:
        message = super()._next_report(system, timing)
        if self.key_expires_at is None:
            return message
        left_s = self.key_expires_at - self._world.now
        state = "Running" if left_s > 0 else "NeedsLogin"
        return replace(message, tailscale=m.Tailscale(backend_state=state, key_expires_s=left_s))

    def _describe(self, peer: str, path: str) -> m.Link:
        link = super()._describe(peer, path)
        if path != "overlay" or link.rtt_s is None or not self._world.is_relayed(self.name, peer):
            return link
        return replace(
            link, rtt_s=link.rtt_s + _DERP_S, relay=m.Relay.DERP, transport=m.Transport.RELAYED, relayed_by="DERP fra"
        )

    def _etcd(self) -> m.Etcd | None:
        return self._world.etcd.status(self.name, self._world.now)

    def _system(self) -> m.System:
        now, idle, dips = self._world.now, super()._system(), "voltage-dip" in self.active
        programs = dict(program for kind, program in _PROGRAMS.items() if kind in self.active)
        tasks = (_IDLE_TASKS + sum(programs.values())) * self._random.uniform(0.9, 1.1)
        is_stalled = "card-stall" in self.active
        waiting = _STALLED_TASKS * is_stalled
        step_s, self._measured_at = now - self._measured_at, now
        self._loads = [
            tasks + waiting + (load - tasks - waiting) * math.exp(-step_s / period_s)
            for load, period_s in zip(self._loads, _LOAD_AVERAGES_S, strict=True)
        ]
        busy = 1 - math.exp(-tasks / idle.cores)
        busiest = tuple(
            m.Process(name=name, count=1, cpu=0.9 * idle.cores * busy * own / tasks, rss_bytes=2**28)
            for name, own in programs.items()
        )
        if is_stalled:
            idle = replace(idle, cpu_iowait=0.8, blocked=_STALLED_TASKS, disk_io=(_STALLED_CARD,))
        elif "backup-job" in self.active:
            idle = replace(idle, disk_io=(_BUSY_CARD,))
        return replace(
            idle, load1=self._loads[0], load5=self._loads[1], load15=self._loads[2], runnable=round(tasks),
            active_mean=tasks + waiting, cpu_user=0.85 * busy, cpu_system=0.15 * busy, cpu_idle=1 - busy,
            busiest=busiest, uptime_s=round(now - self._booted_at), oom_kills=self._oom_kills,
            throttling=m.Throttling(undervoltage=dips, throttled=dips),
            disks=(replace(idle.disks[0], read_only="read-only" in self.active),),
        )  # fmt: skip
