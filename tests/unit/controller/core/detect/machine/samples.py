"""One example for each row of the table of faults, and a way to have several of them on node a at once."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from msgspec.structs import asdict, replace

from sim.engine.health_harness import HEALTHY_UNITS, Fault, HealthHarness, cluster, disk
from vagus_controller.config import HealthRule, Threshold
from vagus_controller.core.detect.load.stall import Stall
from vagus_faults.observation import ClaimRefusal
from vagus_lab.offline import messages as build
from vagus_protocol.checks import revision
from vagus_protocol.messages import (
    Certificate,
    CheckOrder,
    ClaimCode,
    DamagedMount,
    DegradedPool,
    DegradedRaid,
    Disk,
    DiskIo,
    Drive,
    JobRun,
    Kubernetes,
    Pressure,
    RefusedClaim,
    RuntimeProblem,
    Service,
    Stalls,
    System,
    Tailscale,
    Throttling,
    Timer,
    Units,
    Unread,
    UnreadyService,
    Unwritten,
    Updates,
    Upkeep,
    Workload,
    Workloads,
    WornDisk,
)

_ORDER = CheckOrder(name="router", target="192.168.1.1:53")


def _prepare_nothing(_harness: HealthHarness) -> None:
    pass


class Sample(NamedTuple):
    """`facts` is the name of the row's class of facts. `fields` are node a's report, or a function of time."""

    code: str
    facts: str
    subject: str
    fields: dict[str, Any] | Callable[[float], dict[str, Any]] = {}  # noqa: RUF012
    # What the other nodes report.
    elsewhere: dict[str, Any] = {}  # noqa: RUF012
    prepare: Callable[[HealthHarness], None] = _prepare_nothing
    # Node a's report after the fault, if the harness's healthy report lacks a field that the check needs.
    healthy: dict[str, Any] = {}  # noqa: RUF012

    def __str__(self) -> str:
        return f"{self.code}-{self.facts}"

    @property
    def is_plain(self) -> bool:
        """Whether the fault takes only one report of node a, sent again and again."""
        return not (callable(self.fields) or any(self.elsewhere.values())) and self.prepare is _prepare_nothing

    @property
    def readings(self) -> dict[str, Any]:
        """The fields of `System` that show the fault by themselves, or {} if it takes more than those."""
        return self.fields if self.is_plain and self.fields.keys() <= set(System.__struct_fields__) else {}

    def contradicts(self, other: Sample) -> bool:
        """Return whether the two samples give one measurement different values."""
        ours, theirs = _numbers(self), _numbers(other)
        return any(ours[name] != theirs[name] for name in ours.keys() & theirs.keys())


def _numbers(sample: Sample) -> dict[str, float]:
    fields = sample.fields(0.0) if callable(sample.fields) else sample.fields
    return {
        name: value for name, value in (fields | fields.get("sensors", {})).items() if isinstance(value, int | float)
    }


def _disk(mount: str, used: float = 0.4, **fields: Any) -> dict[str, Any]:
    return {"disks": (Disk(mount=mount, used=used, free_bytes=int((1 - used) * 32e9), **fields),)}


def _unread(mount: str, cause: str, **fields: Any) -> dict[str, Any]:
    return {"unread": (Unread(what=mount, cause=cause, **fields),)}


def _raid(device: str, **fields: Any) -> dict[str, Any]:
    return {"degraded_raids": (DegradedRaid(device=device, disks=2, **fields),)}


def _wait_for_hours(harness: HealthHarness) -> None:
    """Skip most of the three hours for which a machine may wait for a slow disk."""
    harness.engine.load._series["a"].stalls["io"] = Stall(evidence=0.9)


def _require(unit: str) -> Callable[[HealthHarness], None]:
    return lambda harness: harness.set_rules(
        *harness.config.health, HealthRule(scope="node", target="a", name=unit, action="require")
    )


def _job(facts: str, name: str, **fields: Any) -> Sample:
    units = Units(timers=(Timer(name=f"{name}.timer", unit=f"{name}.service", **fields),), timers_revision=1)
    return Sample("failed-service", facts, f"{name}.service", {"units": units}, prepare=_require(f"{name}.timer"))


def _refuse(harness: HealthHarness) -> None:
    claim = RefusedClaim(peer="a", network="100.64.0.9/32", code=ClaimCode.NOT_JOINED)
    harness.engine.fleet.refusals = lambda: {"a": [ClaimRefusal(claim, "b", excludes=False)]}


def _leave_out(harness: HealthHarness) -> None:
    harness.engine.rosters.peers.is_left_out = lambda node: node == "a"


def _make_frugal(harness: HealthHarness) -> None:
    harness.engine.fleet.is_frugal = lambda node: node == "a"


def _certificate(expires_s: float) -> dict[str, Any]:
    return {"cluster_certificates": (Certificate(where="127.0.0.1:6443", expires_s=expires_s),)}


def _workload(code: str, facts: str, name: str, state: str) -> Sample:
    found = (Workload(name=name, runtime="systemd" if name.startswith("user:") else "docker", state=state),)
    return Sample(code, facts, name, {"workloads": Workloads(broken=found, listed=found)})


def _runtime(code: str, runtime: str, cause: str) -> Sample:
    workloads = Workloads(problems=(RuntimeProblem(runtime=runtime, cause=cause),), listed=())
    return Sample(code, "RuntimeProblem", f"runtime:{runtime}", {"workloads": workloads})


def _drive(code: str, device: str, **fields: Any) -> Sample:
    drive = Drive(**{"device": device, "model": "Samsung SSD 980 1TB", "id": device, "is_healthy": True, **fields})
    return Sample(code, "Drive", device, {"upkeep": Upkeep(drives=(drive,))})


def _overdue(subject: str, **fields: Any) -> Sample:
    return Sample(
        *(f"overdue-{subject}", "LongWait", subject, {"upkeep": Upkeep(updates=Updates(**fields))}),
        prepare=lambda harness: harness.set_thresholds(Threshold(scope="node", target="a", update_age_days=14.0)),
    )


_VOLUME = "/var/lib/kubelet/pods/1/volumes/kubernetes.io~csi/db/mount"
_PRESSURE = {"kubernetes": cluster(pressures=("MemoryPressure",))}
_RUNNING = Tailscale(backend_state="Running")

SAMPLES = (
    Sample("full-disk", "LowSpace", "/full", _disk("/full", 1.0)),
    Sample("full-disk", "LowInodes", "/no-inodes", _disk("/no-inodes", inodes_used=1.0)),
    Sample(
        *("full-disk", "FullDisk", "/limited", _disk("/limited", 0.85)),
        prepare=lambda harness: harness.set_thresholds(Threshold(disk_used=0.8)),
    ),
    Sample("low-disk-space", "LowSpace", "/low", _disk("/low", 0.93)),
    Sample("low-disk-space", "LowInodes", "/few-inodes", _disk("/few-inodes", inodes_used=0.95)),
    Sample(
        *("low-disk-space", "NearEviction", "/var/lib/kubelet"),
        {"disks": (Disk(mount="/var/lib/kubelet", used=0.93, free_bytes=35 << 30),)},
    ),
    Sample("read-only-disk", "ReadOnlyDisk", "/card", _disk("/card", read_only=True)),
    Sample(
        *("read-only-disk", "ReadOnlyVolume", _VOLUME),
        {"damaged_mounts": (DamagedMount(mount=_VOLUME, read_only=True),)},
    ),
    Sample("missing-mount", "MissingMount", "/usb", _unread("/usb", "not-mounted")),
    Sample("disk-errors", "DiskErrors", "/photos", _disk("/photos", errors=3)),
    Sample("disk-errors", "BtrfsErrors", "/music", _disk("/music", errors=3, type="btrfs")),
    Sample("disk-errors", "CrashedMount", "/pool", _unread("/pool", "ENOTCONN")),
    Sample("worn-disk", "WornDisk", "/dev/mmcblk0", {"worn_disks": (WornDisk(device="/dev/mmcblk0", life_used=0.9),)}),
    _drive("failing-disk", "/dev/nvme0n1", is_healthy=False, warnings=0x5),
    _drive("disk-temperature", "/dev/nvme1n1", is_healthy=False, warnings=0x2),
    _drive("rising-bad-sectors", "/dev/sdb", bad_sectors=24, bad_sectors_before=8),
    _drive("worn-ssd", "/dev/sdc", life_used=0.93),
    _overdue("updates", pending=12, security=3, pending_s=20 * 86_400.0),
    _overdue("reboot", reboot_s=20 * 86_400.0),
    Sample("unresponsive-device", "Unread", "/nas", _unread("/nas", "hangs", since_s=90.0)),
    Sample("unwritable-disk", "Unwritten", "agent-state", {"unwritten": Unwritten(what="state.json", cause="EACCES")}),
    Sample("degraded-raid", "DegradedRaid", "/dev/md0", _raid("/dev/md0", working=1)),
    Sample("degraded-raid", "InactiveRaid", "/dev/md1", _raid("/dev/md1", working=0, inactive=True)),
    Sample(
        *("degraded-raid", "DegradedPool", "zfs:tank"),
        {"degraded_pools": (DegradedPool(type="zfs", name="tank", state="DEGRADED"),)},
    ),
    Sample("out-of-memory", "OutOfMemory", "oom", lambda elapsed_s: {"oom_kills": 1 + int(elapsed_s // 60)}),
    Sample("low-memory", "LowMemory", "memory", {"memory_available_bytes": 80 << 20}),
    Sample("io-stall", "Thrashing", "io", {"psi_memory": Pressure(some=0.8, full=0.6)}),
    Sample(
        *("io-stall", "SlowDisk", "io"),
        {"cpu_iowait": 0.7, "disk_io": (DiskIo(device="sda", busy=1.0, await_s=0.1),)},
        prepare=_wait_for_hours,
    ),
    Sample(
        *("stalling-disk", "StallingDisk", "/dev/sda"),
        {"cpu_iowait": 0.7, "disk_io": (DiskIo(device="sda", busy=1.0),)},
        healthy={"disk_io": (DiskIo(device="sda", busy=0.0),)},
    ),
    Sample("undervoltage", "Undervoltage", "power", {"throttling": Throttling(undervoltage=True)}),
    Sample(
        *("thermal-throttling", "Throttled", "temperature"),
        {"throttling": Throttling(throttled=True), "temperature_c": 85.0},
    ),
    Sample("high-temperature", "HighReading", "temperature", {"temperature_c": 85.0}),
    Sample("high-nvme-temperature", "HighReading", "nvme_temperature", {"sensors": {"nvme_temperature": 80.0}}),
    Sample(
        *("high-fan-speed", "HighReading", "fan_speed", {"sensors": {"fan_speed": 9000.0}}),
        prepare=lambda harness: harness.set_thresholds(Threshold(scope="node", target="a", fan_speed_rpm=7000.0)),
    ),
    Sample("refused-address", "FalseClaim", "address", prepare=_refuse),
    Sample("left-out", "LeftOut", "fleet-size", prepare=_leave_out),
    Sample(
        "lost-upgrade", "LostUpgrade", "upgrade", prepare=lambda harness: harness.engine.lost_upgrades.update(a="9")
    ),
    Sample(
        "failed-upgrade",
        "FailedUpgrade",
        "rollout",
        prepare=lambda harness: harness.engine.failed_upgrades.update(a="9"),
    ),
    Sample("full-conntrack-table", "FullConntrack", "conntrack", {"conntrack_used": 0.95}),
    Sample(
        "broken-tailscale", "BrokenTailscale", "tailscale-routing", {"tailscale": replace(_RUNNING, gaps=("ipv6",))}
    ),
    Sample(
        *("stopped-tailscale", "StoppedTailscale", "tailscale-state"),
        {"tailscale": Tailscale(backend_state="NeedsLogin")},
        prepare=_make_frugal,
    ),
    Sample(
        *("expiring-tailscale-key", "ExpiringKey", "tailscale-key"),
        {"tailscale": replace(_RUNNING, key_expires_s=13 * 86_400.0)},
    ),
    Sample(
        "due-tailscale-key", "ExpiringKey", "tailscale-key", {"tailscale": replace(_RUNNING, key_expires_s=86_400.0)}
    ),
    Sample("magicdns-failure", "NoMagicDns", "magicdns", {"tailscale": replace(_RUNNING, names_fail=True)}),
    Sample("dns-failure", "DnsFailure", "dns", {"dns": False}),
    Sample(
        *("no-coordination-server", "NoCoordination", "tailscale"),
        {"tailscale": Tailscale(backend_state="Running", offline=True)},
    ),
    Sample(
        "network-stalls", "Stalled", "stalls", {"stalls": tuple(Stalls(peer=n, count=9, longest_s=0.4) for n in "bc")}
    ),
    Sample("failed-service", "FailedUnit", "backup.service", {"units": Units(failed=("backup.service",))}),
    Sample("failed-service", "RestartingUnit", "jellyfin.service", {"units": Units(restarting=("jellyfin.service",))}),
    Sample("failed-service", "StoppedUnit", "samba.service", prepare=_require("samba.service")),
    _job("StoppedTimer", "restic", state="off"),
    _job("StuckJob", "rsync", state="stuck"),
    _job("FailedJob", "dump", last=JobRun(at=1, result="failed")),
    _job("MissedJob", "borg", last=JobRun(at=1, result="missed")),
    Sample(
        *("failing-check", "FailingCheck", "check:pihole", {"services": (Service(name="pihole", ok=False),)}),
        healthy={"services": (Service(name="pihole", ok=True),)},
    ),
    Sample(
        *("expiring-https-certificate", "ExpiringHttpsCertificate", "check:nas"),
        {"services": (Service(name="nas", ok=True, certificate_expires_s=500_000.0),)},
        healthy={"services": (Service(name="nas", ok=True, certificate_expires_s=5_000_000.0),)},
    ),
    Sample(
        *("blind-spot", "UnrunChecks", "check:(all)"),
        prepare=lambda harness: harness.engine.checks.set({"a": [_ORDER]}),
        healthy={"services": (Service(name=_ORDER.name, ok=True, order=revision(_ORDER)),)},
    ),
    Sample(
        *("blind-spot", "UnwatchedChecks", "check:(gone)"),
        prepare=lambda harness: harness.engine.checks.set({"gone": [_ORDER]}),
    ),
    Sample(
        *("unknown-service-state", "UnknownUnit", "k3s.service", {"units": Units(revision=7)}),
        prepare=_require("k3s.service"),
    ),
    Sample("kubernetes-api-failure", "ApiServerDown", "kubernetes", {"kubernetes": Kubernetes(error="refused")}),
    Sample(
        *("kubernetes-pressure", "DiskPressure", "kubernetes", {"kubernetes": None} | _disk("/")),
        {"kubernetes": cluster(pressures=("DiskPressure",))},
    ),
    Sample("kubernetes-pressure", "NodePressure", "kubernetes", {"kubernetes": None}, _PRESSURE),
    Sample(
        *("slow-etcd-disk", "SlowEtcdDisk", "etcd-disk"),
        {"etcd": build.member("a"), "disk_io": (DiskIo(device="mmcblk0", busy=0.8, write_bps=5e4, await_s=0.3),)},
    ),
    Sample(
        *("unready-service", "UnreadyService", "k8s:shop/web", {"kubernetes": None}),
        {"kubernetes": replace(cluster(), unready=(UnreadyService(name="shop/web", pods=2),))},
    ),
    Sample(
        *("blind-spot", "UnwatchedServices", "kubernetes-services", {"kubernetes": None}),
        {"kubernetes": replace(cluster(), services_error="forbidden")},
    ),
    Sample("expired-certificate", "ClusterCertificate", "certificates", _certificate(-60.0)),
    Sample("expiring-certificate", "ClusterCertificate", "certificates", _certificate(500_000.0)),
    Sample("blind-spot", "UnreadCertificates", "certificates", {"cluster_certificates": None}),
    Sample(
        "blind-spot", "UnwatchedEtcd", "etcd.service", {"unwatched": ("etcd",)}, healthy={"etcd": build.member("a")}
    ),
    Sample(
        "blind-spot", "UnwatchedK3s", "k3s.service", {"unwatched": ("k3s",), "kubernetes": None}, {"kubernetes": None}
    ),
    Sample("busy-cpu", "BusyCpu", "cpu", {"cpu_user": 0.97}),
    Sample("stolen-cpu", "StolenCpu", "cpu", {"cpu_steal": 0.9}),
    Sample("wrong-clock", "WrongClock", "clock", {"clock_ahead_s": -90}),
    _workload("failed-workload", "RestartingWorkload", "container:viewer", "restarting"),
    _workload("failed-workload", "FailedUserService", "user:pi/restic.service", "dead"),
    _workload("blind-spot", "UnreadableContainer", "container:old", "unreadable"),
    _workload("failed-workload", "DeadWorkload", "container:pi/zigbee", "dead"),
    _workload("failed-workload", "UnhealthyContainer", "container:wiki", "unhealthy"),
    Sample("failed-workload", "StoppedWorkload", "user:pi/music.service", prepare=_require("user:pi/music.service")),
    _runtime("unresponsive-runtime", "docker", "hangs"),
    _runtime("blind-spot", "podman", "no-helper"),
    _workload("blind-spot", "RepeatingService", "user:pi/browser.service", "repeating"),
    Sample("blind-spot", "Unread", "/home/pi/data", _unread("/home/pi/data", "EACCES")),
    Sample("blind-spot", "OmittedMounts", "mounts", {"omitted_mounts": 3}),
    Sample("blind-spot", "NoSystemd", "systemd", {"units": Units(error="no bus")}),
    Sample("blind-spot", "OmittedUnits", "job@*.service", {"units": Units(omitted=("job@*.service",))}),
    Sample(
        *("blind-spot", "OldAgent", "agent-version"),
        prepare=lambda harness: harness.receive("a", "presence", build.presence("a", "b", "c", version="0.5.0")),
    ),
)


def all_of(*samples: Sample, since_s: float = 0.0) -> Fault:
    """Return a fault that combines the samples. The first one has lasted for `since_s` seconds already."""

    def fault(node: str, elapsed_s: float) -> dict[str, Any]:
        combined: dict[str, Any] = {"disks": disk(0.4), "units": HEALTHY_UNITS}
        for index, sample in enumerate(samples):
            fields = sample.fields if node == "a" else sample.elsewhere
            for name, value in (fields(elapsed_s + since_s * (index == 0)) if callable(fields) else fields).items():
                combined[name] = _combine(combined.get(name), value)
        return combined

    return fault


def _combine(first: Any, second: Any) -> Any:
    if first is None or second is None:
        return second if first is None else first
    if isinstance(first, tuple):
        return first + second
    if isinstance(first, Tailscale | Kubernetes):
        healthy = asdict(_RUNNING if isinstance(first, Tailscale) else cluster())
        return replace(first, **{name: value for name, value in asdict(second).items() if value != healthy[name]})
    if isinstance(first, dict):
        return first | second
    if isinstance(first, Workloads):
        return Workloads(**{name: value + getattr(second, name) for name, value in asdict(first).items()})
    if isinstance(first, Upkeep):
        return Upkeep(drives=first.drives + second.drives, updates=_combine(first.updates, second.updates))
    if isinstance(first, Units | Throttling | Updates):
        defaults = asdict(type(second)())
        changes = {name: value for name, value in asdict(second).items() if value != defaults[name]}
        if "timers" in changes:
            changes["timers"] += first.timers or ()
        # A new revision without a list makes the list of services unknown.
        return replace(first, **changes, **({"active": None} if "revision" in changes else {}))
    return second
