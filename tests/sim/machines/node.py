"""A simulated machine, and the reports that its agent sends. The agent's real code finds the faults of its units."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from sim.machines.schedule import (
    CHECKED,
    CHECKER,
    DATA,
    KINDS,
    LOOPS,
    NODES,
    OOM_INTERVAL_S,
    REQUIRED,
    STEP_S,
    UNKNOWN_STATE,
    USB,
)
from vagus_agent.base.schedule.periods import UNITS_S
from vagus_agent.collectors.systemd_bus import ListedUnit
from vagus_agent.collectors.units import UnitProbe
from vagus_lab.offline import messages as build
from vagus_protocol.messages import (
    DegradedRaid,
    Disk,
    Kubernetes,
    KubernetesNode,
    Presence,
    Report,
    Service,
    Stalls,
    System,
    Tailscale,
    Throttling,
    Unread,
    Unwritten,
    WornDisk,
)


class SimMachine:
    """`active` maps each kind of fault or event that the machine has to the seconds for which it has lasted."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.peers = tuple(node for node in NODES if node != name)
        self.active: dict[str, int] = {}
        self.uptime_s = 86_400
        self._boots = self._sessions = self._seq = self._oom_kills = 0
        self._restarts = {unit: 0 for unit, _ in LOOPS.values()}
        self._start_agent()

    @property
    def is_on(self) -> bool:
        return "reboot" not in self.active

    @property
    def has_agent(self) -> bool:
        return self.active.keys().isdisjoint(("reboot", "agent-stop", "agent-crash"))

    @property
    def is_connected(self) -> bool:
        return self.has_agent and "broker-cut" not in self.active

    def step(self, kinds: Collection[str], now: float) -> None:
        if "systemd-hangs" in kinds:
            kinds = (*kinds, UNKNOWN_STATE)
        was_on, had_agent = self.is_on, self.has_agent
        self.active = {kind: self.active.get(kind, -STEP_S) + STEP_S for kind in kinds}
        self.uptime_s += STEP_S
        self.agent_age_s += STEP_S
        if self.is_on and not was_on:
            self._boots, self.uptime_s, self._oom_kills = self._boots + 1, 30, 0
            self._restarts = dict.fromkeys(self._restarts, 0)
        if self.has_agent and not had_agent:
            self._start_agent()
        self._oom_kills += self.active.get("oom-kills", 1) % OOM_INTERVAL_S == 0
        for kind, (unit, interval_s) in LOOPS.items():
            self._restarts[unit] += self.active.get(kind, 1) % interval_s == 0
        if self.agent_age_s % UNITS_S == STEP_S:
            self._units.poll(now)

    def _start_agent(self) -> None:
        self._sessions += 1
        self.agent_age_s = 0
        bus: Any = self
        self._units = UnitProbe(bus, root="/nonexistent")

    # --- systemd's bus -----------------------------------------------------------------------------------------------

    def list_units(self, states: list[str], _patterns: list[str]) -> list[ListedUnit]:
        if "systemd-hangs" in self.active:
            raise OSError("systemd does not answer")
        broken = {"unit-fails": "failed", "job-fails": "failed", "unit-stops": "inactive"}
        units = dict.fromkeys((REQUIRED, *self._restarts), "active")
        units |= {KINDS[kind].subject: state for kind, state in broken.items() if kind in self.active}
        return [ListedUnit(name, state, "running", "") for name, state in units.items() if state in states]

    def service_property(self, unit: ListedUnit, name: str) -> int:
        assert name == "NRestarts", name
        return self._restarts.get(unit.name, 0)

    # --- messages ----------------------------------------------------------------------------------------------------

    @property
    def _identity(self) -> dict[str, Any]:
        return {"session": f"{self.name}-s{self._sessions}", "boot_id": f"{self.name}-b{self._boots}"}

    def presence(self) -> Presence:
        if self.is_connected:
            return build.presence(self.name, *self.peers, **self._identity)
        if self.active.keys().isdisjoint(("reboot", "agent-stop")):
            return build.last_will(self.name, session=self._identity["session"])
        return Presence(v=1, node=self.name, online=False, reason="stopped", session=self._identity["session"])

    def report(self, machines: Collection[SimMachine], receivers: object, now: float, wall: float) -> Report:
        """Return the next report. `receivers` changes whenever the controller or the connection to it is new."""
        active = self.active
        self._seq += 1
        links = (build.links(each.name, state="up" if each.is_on else "down") for each in machines if each is not self)
        # A new agent sends its first report before these collectors have a result.
        collected = self._collected(machines, receivers, now) if self.agent_age_s else {}
        return build.report(
            self.name,
            self._seq,
            interval_s=STEP_S,
            links=sum(links, ()),
            system=self._system(),
            clock=round(wall) + 60 * ("clock" in active),
            **self._identity,
            **collected,
        )

    def _collected(self, machines: Collection[SimMachine], receivers: object, now: float) -> dict[str, Any]:
        active = self.active
        nodes = tuple(
            KubernetesNode(name=each.name, ready=True, pressures=("PIDPressure",) * ("pressure" in each.active))
            for each in machines
        )
        unwritten = Unwritten(what="/var/lib/vagus-agent/state.json", cause="EIO", since_s=active.get("unwritable", 0))
        services = [Service(name="web", ok="check-fails" not in active)]
        if self.name == CHECKER:
            [checked] = (each for each in machines if each.name == CHECKED)
            services.append(
                Service(name="share", peer=CHECKED, ok=checked.is_on and "peer-check-fails" not in checked.active)
            )
        return {
            "units": self._units.for_report(receivers, now),
            "kubernetes": Kubernetes(error="connection refused") if "api" in active else Kubernetes(nodes=nodes),
            "tailscale": Tailscale(backend_state="Running", offline="coordination" in active),
            "dns": "dns" not in active,
            "services": tuple(services),
            "unwritten": unwritten if "unwritable" in active else None,
            "stalls": tuple(Stalls(peer=peer, count=8, longest_s=0.4) for peer in self.peers if "stalls" in active),
        }

    def _system(self) -> System:
        active = self.active
        fields = self._disks() | {"uptime_s": self.uptime_s, "conntrack_used": 0.95 if "conntrack" in active else 0.1}
        if self.agent_age_s:
            fields |= {"cpu_user": 0.96 if "cpu" in active else 0.1, "cpu_system": 0.02}
        if "memory-unreadable" not in active:
            available = 100 << 20 if "low-memory" in active else 2 << 30
            fields |= {"memory_bytes": 4 << 30, "memory_available_bytes": available, "oom_kills": self._oom_kills}
        if "sensors-fail" not in active:
            # A dip shows in one of four reports.
            undervoltage = "low-voltage" in active or active.get("voltage-dips", 1) % (4 * STEP_S) == 0
            fields |= {
                "temperature_c": 85.0 if "hot" in active or "throttled" in active else 50.0,
                # The firmware throttles for either cause.
                "throttling": Throttling(undervoltage=undervoltage, throttled=undervoltage or "throttled" in active),
                "sensors": {"nvme_temperature": 75.0 if "nvme-hot" in active else 40.0},
            }
        return build.system(**fields)

    def _disks(self) -> dict[str, Any]:
        active = self.active
        disks, unread = [_disk("/", 0.4, inodes_used=0.95 if "inodes-low" in active else 0.1)], []
        if "disk-hangs" in active:
            unread.append(Unread(what=DATA, cause="hangs", since_s=min(active["disk-hangs"], self.agent_age_s)))
        else:
            used = 0.999 if "disk-full" in active else 0.93 if "disk-low" in active else 0.4
            disks.append(_disk(DATA, used, read_only="read-only" in active, errors=3 * ("disk-errors" in active)))
        if "unmounted" in active:
            unread.append(Unread(what=USB, cause="not-mounted"))
        else:
            disks.append(_disk(USB, 0.4))
        sources = (KINDS[kind].subject for kind in ("sensors-fail", "memory-unreadable") if kind in active)
        unread += [Unread(what=source, cause="no-value") for source in sources]
        worn = (WornDisk(device="mmcblk0", life_used=1.0),) * ("worn" in active)
        raids = (DegradedRaid(device="md0", disks=2, working=1),) * ("raid" in active)
        return {
            "disks": tuple(disks),
            "unread": tuple(unread),
            "degraded_raids": raids,
            "worn_disks": worn,
            "omitted_mounts": 0,
        }


def _disk(mount: str, used: float, **fields: Any) -> Disk:
    return Disk(mount=mount, used=used, free_bytes=int((1 - used) * 32e9), **fields)
