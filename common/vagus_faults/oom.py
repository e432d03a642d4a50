"""Tracks out-of-memory (OOM) kills on a node, and estimates which programs were killed.

The agent reports the kernel's count of OOM kills. The count does not show which programs were killed. The kernel's log
does, but the agent is not allowed to read the log. This module therefore looks for programs that stopped within
`_SIMULTANEOUS_S` seconds of a kill. Such a program is a likely victim, but there is no proof.
"""

from __future__ import annotations

from typing import Final

from vagus_protocol.messages import Report, System

ETCD: Final = "etcd"
TAILSCALE: Final = "tailscaled"
AGENT: Final = "vagus-agent"
# The names of service checks get this prefix, so that they cannot collide with the names of processes.
SERVICE: Final = "service:"

# A program that stops within this many seconds of an OOM kill is a likely victim. The time must be long enough for the
# slowest way of noticing a stop. That is a service check, which needs 12 s by default.
_SIMULTANEOUS_S: Final = 30.0
# OOM kills that are fewer than this many seconds apart form one episode. An episode ends this many seconds after its
# last kill.
EPISODE_S: Final = 300.0
# If two reports are more than this many seconds apart, OOM kills between the reports are ignored. Those kills may have
# happened long ago.
_MAX_GAP_S: Final = 900.0


class OomHistory:
    """The recent OOM kills on one node.

    `kills` is the number of kills in the latest episode (a series of kills close together). `victims` maps each program
    that was probably killed in that episode to the time at which the controller saw the program stop.
    """

    def __init__(self) -> None:
        self.kills = 0
        self.victims: dict[str, float] = {}
        self._killed_at: float | None = None
        self._counter: int | None = None
        self._boot_id = self._session = ""
        self._report_at: float | None = None
        self._processes: set[str] = set()
        # When each running program was last seen.
        self._running: dict[str, float] = {}
        # The programs that have stopped but have not been matched with an OOM kill yet. Each value holds two times:
        # when the program was last seen running, and when it was first seen stopped.
        self._stops: dict[str, tuple[float, float]] = {}
        self._still_down: set[str] = set()

    def is_recent(self, now: float) -> bool:
        """Return whether there was an OOM kill in the last `EPISODE_S`, or etcd was killed and is still down."""
        return self._killed_at is not None and (now - self._killed_at < EPISODE_S or self.is_still_down(ETCD))

    def is_still_down(self, name: str) -> bool:
        """Return whether the program was probably OOM-killed and has not run since."""
        return name in self._still_down

    def observe(self, report: Report, now: float) -> None:
        system = report.system
        if system is None or system.oom_kills is None:
            self._counter = None
            self._reset_programs()
            return
        if self._report_at is None or now - self._report_at > _MAX_GAP_S:
            self._counter = None
            self._running.clear()
        elif report.boot_id != self._boot_id:
            # The node has rebooted, which resets the kernel's OOM counter to 0. Programs that stopped because of the
            # reboot are not OOM victims.
            self._counter = 0 if system.uptime_s < EPISODE_S else None
            self._reset_programs()
        elif report.session != self._session:
            self.track(AGENT, now, running=False)
            # The first report of a restarted agent lists no processes. Forget the known processes, so that they do not
            # all count as stopped.
            self._processes.clear()
        self._boot_id, self._session, self._report_at = report.boot_id, report.session, now
        self._count_kills(system.oom_kills, now)
        self._track_programs(report, system, now)
        self._find_victims(now)

    def track(self, name: str, now: float, *, running: bool) -> None:
        if running:
            self._running[name] = now
            self._still_down.discard(name)
        elif name in self._running:
            self._stops[name] = self._running.pop(name), now

    def on_agent_stopped(self) -> None:
        """Record that the agent stopped on purpose, so that its next start does not count as a crash."""
        self._running.pop(AGENT, None)

    def _reset_programs(self) -> None:
        for collection in (self._running, self._stops, self._still_down, self._processes):
            collection.clear()

    def _count_kills(self, counter: int, now: float) -> None:
        new = 0 if self._counter is None else counter - self._counter
        if new > 0:
            if not self.is_recent(now):
                self.kills, self.victims = 0, {}
            self.kills += new
            self._killed_at = now
        # Never lower the counter, because a report that arrives out of order has an older count.
        self._counter = max(counter, self._counter or 0)

    def _track_programs(self, report: Report, system: System, now: float) -> None:
        listed = {process.name for process in system.processes}
        running = {name: name in listed for name in self._processes | listed} | {AGENT: True}
        self._processes = listed
        running |= {
            SERVICE + service.name: service.ok for service in report.services if not (service.peer or service.order)
        }
        if report.tailscale is not None:
            running[TAILSCALE] = not report.tailscale.error
        if report.etcd is None:
            self._still_down.discard(ETCD)
        elif report.etcd.answering or report.etcd.fault == "refused":
            running[ETCD] = report.etcd.answering
        else:
            # An etcd member that hangs has neither stopped nor recovered, so leave its recorded state alone.
            running.pop(ETCD, None)
        for name, runs in running.items():
            self.track(name, now, running=runs)

    def _find_victims(self, now: float) -> None:
        for name, (ran_at, stopped_at) in list(self._stops.items()):
            if now - stopped_at > _SIMULTANEOUS_S:
                del self._stops[name]
            elif self._killed_at is not None and self._killed_at >= ran_at - _SIMULTANEOUS_S:
                del self._stops[name]
                self.victims[name] = stopped_at
                if name not in self._running:
                    self._still_down.add(name)
