"""Finds the faults that the machine has now. Their codes are those of the controller's checks."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator
from shlex import quote
from typing import Final

from vagus_agent.config import Config
from vagus_agent.diagnostics.finding import FAULT, STOPS_PROGRAMS, Finding
from vagus_agent.diagnostics.machine import workloads
from vagus_agent.diagnostics.model import MachineFacts, MachineState
from vagus_protocol import health
from vagus_protocol.messages import DamagedMount, Disk, System, UnreadCause, Workloads
from vagus_protocol.metrics import MEMORY_USED, SENSORS, memory_used
from vagus_protocol.phrases import count
from vagus_protocol.workloads import space_remedy

# The kernel drops new connections only once its table is full. The count of entries varies a little below the limit.
_CONNTRACK_DROPS: Final = 0.98
# If more units than this have failed, they share one remedy, so that the output lists only the first few.
_MAX_SEPARATE_UNITS: Final = 3
_CHECK_DISK: Final = "run `sudo dmesg`, and check the disk's cable and power, or its server"
_FREE_MEMORY: Final = "run `top -o %MEM`, and stop or move a workload"


def find(config: Config, facts: MachineFacts) -> Iterator[Finding]:
    """Yield the faults, with causes before their effects."""
    # The doctor's own reading is newer, and includes the disks that the agent may not enter.
    state = facts.own or facts.agent or MachineState()
    agent = facts.agent or MachineState()
    if (system := state.system) is not None:
        yield from _conntrack(system)
        yield from _disks(config, system, agent.system, agent.workloads)
        yield from _unread_mounts(state)
        yield from _redundancy(system)
        yield from _memory(system)
        yield from _stalls(system)
        yield from _hardware(system)
    yield from _dns_and_clock(facts)
    yield from _services(state, agent)
    yield from _cluster(agent)
    if agent.workloads is not None:
        yield from workloads.find(agent.workloads)
    yield from _agent_faults(agent)


def _fault(code: str, text: str, remedy: str, *, is_cause: bool = False, explained_by: tuple[str, ...] = ()) -> Finding:
    return Finding("note", FAULT, text, remedy, code, explained_by=explained_by, is_cause=is_cause)


def _conntrack(system: System) -> Iterator[Finding]:
    if (used := system.conntrack_used or 0.0) >= health.CONNTRACK_USED:
        drops = used >= _CONNTRACK_DROPS
        yield _fault(
            "full-conntrack-table",
            f"the conntrack table is {used:.0%} full, so the kernel {'drops' if drops else 'may soon drop'} new "
            "connections",
            health.CONNTRACK_REMEDY,
            is_cause=drops,
        )


def _disks(
    config: Config, system: System, seen_by_agent: System | None, containers: Workloads | None
) -> Iterator[Finding]:
    # Only the agent knows that a disk used to be writable.
    read_only = {each.mount for each in _file_systems(system, seen_by_agent) if each.read_only}
    mounts = {each.mount for each in _file_systems(system)} | read_only
    # Other disks, such as one for backups, do not explain why a service stops.
    system_disks = {_mount_of(directory, mounts) for directory in (config.state_dir, "/var/lib", "/run")}
    for disk in system.disks:
        more = space_remedy(disk.mount, mounts, containers.listed or (), containers.problems) if containers else ""
        yield from _space(disk, more, is_system_disk=disk.mount in system_disks)
    for mount in sorted(read_only):
        yield _fault(
            "read-only-disk", f"disk {mount} has turned read-only", _CHECK_DISK, is_cause=mount in system_disks
        )
    for each in _file_systems(system):
        if each.errors:
            mount = quote(each.mount)
            remedy = f"{_CHECK_DISK}. Back up the data, and repair it with fsck"
            if each.type == "btrfs":
                remedy = (
                    f"back up the data, then run `sudo btrfs scrub start -B {mount} && sudo btrfs device stats -z "
                    f"{mount}`"
                )
            yield _fault("disk-errors", f"disk {each.mount} has recorded {count(each.errors, 'error')}", remedy)
    for worn in system.worn_disks:
        remedy = "back up the data, and move the system to other storage"
        yield _fault("worn-disk", f"the eMMC storage {worn.device} is wearing out", remedy)


def _file_systems(*systems: System | None) -> list[Disk | DamagedMount]:
    found: list[Disk | DamagedMount] = []
    for system in filter(None, systems):
        found += system.disks + system.damaged_mounts
    return found


def _mount_of(directory: str, mounts: Iterable[str]) -> str:
    return max((mount for mount in mounts if f"{directory}/".startswith(mount.rstrip("/") + "/")), key=len, default="")


def _space(disk: Disk, more_remedy: str, *, is_system_disk: bool) -> Iterator[Finding]:
    def exceeds(share: float, free_bytes: int) -> bool:
        return disk.used >= share and disk.free_bytes < free_bytes

    mount = quote(disk.mount)
    if (is_full := exceeds(*health.FULL_DISK)) or exceeds(*health.LOW_DISK):
        free = f"{disk.free_bytes / 2**30:.1f} GiB" if disk.free_bytes >= 2**30 else f"{disk.free_bytes >> 20} MiB"
        yield _fault(
            "full-disk" if is_full else "low-disk-space",
            f"disk {disk.mount} is {disk.used:.0%} full, with {free} free",
            f"run `sudo du -xh -d2 {mount} | sort -h | tail` to see what takes the space"
            + (f". {more_remedy}" if more_remedy else ""),
            is_cause=is_full and is_system_disk,
        )
    if (inodes := disk.inodes_used or 0.0) >= health.DEFAULT_DISK_USED:
        is_full = inodes >= health.NO_INODES
        yield _fault(
            "full-disk" if is_full else "low-disk-space",
            f"disk {disk.mount} has used {inodes:.0%} of its inodes, and each new file needs one",
            f"run `sudo du -x --inodes -d3 {mount} | sort -n | tail` to find the many small files",
            is_cause=is_full and is_system_disk,
        )


def _unread_mounts(state: MachineState) -> Iterator[Finding]:
    unread = state.system.unread if state.system is not None else ()
    missing = [entry.what for entry in unread if entry.cause in health.NOT_MOUNTED]
    missing += [health.mount_point(unit) for unit in _failed_units(state) if unit.endswith(".mount")]
    for mount in dict.fromkeys(missing):
        remedy = f"check the disk's cable and power, then run `sudo mount {quote(mount)}`"
        yield _fault("missing-mount", f"{mount} is not mounted", remedy)
    for entry in unread:
        if entry.cause == UnreadCause.HANGS:
            yield _fault("unresponsive-device", f"{entry.what} is not responding", _CHECK_DISK)
        elif entry.cause in health.BROKEN:
            yield _fault("disk-errors", f"disk {entry.what} cannot be read ({entry.cause})", _CHECK_DISK)
        elif entry.cause == health.CRASHED:
            remedy = f"run `sudo umount -l {quote(entry.what)} && sudo mount {quote(entry.what)}`"
            yield _fault("disk-errors", f"the program behind {entry.what} has crashed", f"{remedy}, or restart it")


def _redundancy(system: System) -> Iterator[Finding]:
    for raid in system.degraded_raids:
        state = "is not running" if raid.inactive else f"runs on {raid.working} of {raid.disks} disks"
        remedy = health.raid_remedy(f"sudo mdadm --detail {quote(raid.device)}", is_rebuilding=raid.rebuilding)
        yield _fault("degraded-raid", f"RAID {raid.device} {state}", remedy)
    for pool in system.degraded_pools:
        command = "sudo zpool status" if pool.type == "zfs" else "sudo btrfs filesystem show"
        remedy = health.raid_remedy(f"{command} {quote(pool.name)}", is_rebuilding=pool.rebuilding)
        yield _fault("degraded-raid", f"the {pool.type} pool {pool.name} is degraded", remedy)


def _memory(system: System) -> Iterator[Finding]:
    if (used := memory_used(system) or 0.0) >= MEMORY_USED:
        yield _fault("low-memory", f"{used:.0%} of the memory is in use", _FREE_MEMORY, is_cause=True)
    if system.oom_kills:
        # The kernel's counter does not show when that happened, so this may be no current fault.
        text = f"the kernel has run out of memory {count(system.oom_kills, 'time')} since boot, and killed a process"
        remedy = "run `sudo journalctl -k -g oom` to see what was killed, and when"
        yield Finding("note", "memory", text, remedy, "out-of-memory")


def _stalls(system: System) -> Iterator[Finding]:
    if health.is_thrashing(system):
        yield _fault("io-stall", "the machine is stuck waiting for memory", _FREE_MEMORY, is_cause=True)
    elif health.is_waiting_for_disk(system):
        text = "the machine mostly waits for a disk right now, which is normal only during a large copy or an upgrade"
        remedy = "run `ps -eo state,pid,comm | grep ^D` to see what waits, and `sudo dmesg` for disk errors"
        yield _fault("io-stall", text, remedy, is_cause=True)
    if (stolen := system.cpu_steal or 0.0) >= health.LOST_SHARE:
        remedy = "check the server's CPU credits or limit with its provider"
        yield _fault("stolen-cpu", f"the machine loses {stolen:.0%} of its CPU to its host", remedy, is_cause=True)


def _hardware(system: System) -> Iterator[Finding]:
    flags, celsius = system.throttling, system.temperature_c or 0.0
    if flags is not None and flags.undervoltage:
        yield _fault("undervoltage", "the supply voltage is too low", "replace the power supply or its cable")
    elif flags is not None and (flags.throttled or flags.frequency_capped):
        yield _fault("thermal-throttling", "heat slows down the CPU", "improve the cooling")
    if celsius >= (system.temperature_limit_c or health.DEFAULT_LIMIT_C):
        yield _fault("high-temperature", f"the CPU's temperature is {celsius:.0f} °C", "improve the cooling")
    for sensor in SENSORS:
        value = system.sensors.get(sensor.name)
        if value is not None and sensor.threshold is not None and value >= sensor.threshold:
            yield _fault(sensor.state, f"{sensor.title} is {sensor.show(value)}", sensor.remedy)


def _dns_and_clock(facts: MachineFacts) -> Iterator[Finding]:
    if facts.dns_works is False:
        remedy = f"run `{health.LIST_NAME_SERVERS}`, and check those name servers"
        yield _fault("dns-failure", "DNS lookups fail", remedy, is_cause=True, explained_by=("full-conntrack-table",))
    if not facts.is_clock_synchronized:
        # Only the controller can compare the clock with others, and a virtual machine may get its time from its host.
        text = "the clock is not synchronized, and may be wrong"
        remedy = "compare `date` with the real time, and run `sudo timedatectl set-ntp true`"
        yield Finding("note", "clock", text, remedy, "wrong-clock", is_cause=True)


def _failed_units(state: MachineState) -> tuple[str, ...]:
    return state.units.failed + state.units.more_failed if state.units is not None else ()


def _services(state: MachineState, agent: MachineState) -> Iterator[Finding]:
    # Only the agent has watched the services for long enough to find a restart loop.
    looping = agent.units.restarting + agent.units.more_restarting if agent.units is not None else ()
    broken = dict.fromkeys(looping, "keeps restarting") | dict.fromkeys(_failed_units(state), "has failed")
    units = [unit for unit in broken if not unit.endswith(".mount") and not health.is_harmless_unit(unit)]
    for unit in units:
        remedy = f"run `sudo journalctl -eu {quote(unit) if len(units) <= _MAX_SEPARATE_UNITS else 'UNIT'}` to see why"
        yield _fault("failed-service", f"{unit} {broken[unit]}", remedy, explained_by=("full-disk", "read-only-disk"))


def _cluster(agent: MachineState) -> Iterator[Finding]:
    for device, stall_s in agent.stalling_disks:
        text = f"disk {device} keeps stalling for up to {stall_s:.1f} s, which is too slow if it holds etcd's data"
        yield _fault("slow-etcd-disk", text, health.ETCD_DISK_REMEDY)
    for each in agent.cluster_certificates:
        if each.expires_s is None or each.expires_s >= health.CERTIFICATE_NOTICE_S:
            continue
        name, remedy = health.certificate_name(each.role, each.where), health.certificate_remedy(each.role)
        if each.expires_s <= 0:
            text = f"{name} has expired, and Kubernetes needs it"
            yield _fault("expired-certificate", text, remedy, is_cause=True, explained_by=("wrong-clock",))
        else:
            text = f"{name} expires within {count(math.ceil(each.expires_s / 86_400), 'day')}, and Kubernetes needs it"
            yield _fault("expiring-certificate", text, remedy)


def _agent_faults(agent: MachineState) -> Iterator[Finding]:
    """Yield the faults that only the running agent can find."""
    network = ("full-conntrack-table",)
    if (file := agent.unwritten) is not None:
        text = f"the agent cannot write {file.what} ({file.cause})"
        remedy = "check that the disk works and has free space, and that the folder belongs to the user vagus-agent"
        yield _fault("unwritable-disk", text, remedy, explained_by=("full-disk", "read-only-disk"))
    for check in agent.failing_checks:
        text = f"the check {check.name} fails: {check.reason or 'no answer'}"
        remedy = f"on {check.peer or 'this node'}, run `sudo ss -ltnp` to see whether the service listens"
        yield _fault("failing-check", text, remedy, explained_by=network)
    if agent.kubernetes_error:
        text = f"the agent cannot reach the Kubernetes API: {agent.kubernetes_error}"
        remedy = "run `sudo kubectl get --raw /readyz` on a server, and check the log of k3s or the kubelet"
        yield _fault(
            "kubernetes-api-failure", text, remedy, explained_by=(*network, "expired-certificate", *STOPS_PROGRAMS)
        )
    if agent.lacks_coordination:
        text, remedy = "Tailscale cannot reach its coordination server", "run `tailscale netcheck`"
        yield _fault("no-coordination-server", text, remedy, explained_by=(*network, "dns-failure"))
