"""For each check that advises a command: how to cause its fault, and what the command must achieve. See `owner.py`.

Mount points and units have names that the shell would split or change, so that a missing quote fails.
"""

from __future__ import annotations

from shlex import quote
from typing import Any, Final, NamedTuple

from vagus_faults.spec import FaultSpec


class Fault(NamedTuple):
    """`cause` and `undo` are scripts for root. `title` is a part of the notification's title.

    The commands in the advice must print something that matches `shows`, or lead to a notification with `ends`.
    """

    row: str
    cause: str
    title: str
    shows: str = ""
    ends: str = ""
    undo: str = ""


def row_name(spec: FaultSpec[Any]) -> str:
    return f"{spec.code}/{spec.facts.__name__}"


def _fstab(source: str, mount: str, kind: str, options: str) -> str:
    line = " ".join((source, mount.replace(" ", r"\040"), kind, options))
    return f"mkdir -p {quote(mount)}; printf '%s\\n' {quote(line)} >>/etc/fstab; mount {quote(mount)}"


def _disk(mount: str, *, used_kib: int = 0, files: int = 0) -> str:
    """Mount a disk of 1000 KiB and 100 inodes. The folder `culprit` holds its data, and takes 3 inodes besides."""
    fill = f"mkdir culprit; head -c {used_kib}K /dev/zero >culprit/0; seq {files} | (cd culprit; xargs -r touch)"
    return f"{_fstab('tmpfs', mount, 'tmpfs', 'size=1000k,nr_inodes=100')}; cd {quote(mount)}; {fill}"


def _empty(mount: str) -> str:
    return f"rm -r {quote(mount)}/culprit"


def _service(name: str, *settings: str) -> str:
    lines = " ".join(map(quote, ("[Service]", *settings)))
    file = quote(f"/etc/systemd/system/{name}")
    return f"printf '%s\\n' {lines} >{file}; systemctl daemon-reload; systemctl start {quote(name)}"


def job(name: str, *settings: str, timer: str = "OnCalendar=*:*:0/20", rule: str = "") -> str:
    """Start a timer, and require it by its own name or by that of the `rule`."""
    files = {
        "service": ("[Service]", "Type=oneshot", *settings),
        "timer": ("[Timer]", timer, "AccuracySec=1", "[Install]", "WantedBy=timers.target"),
    }
    write = (
        f"printf '%s\\n' {' '.join(map(quote, lines))} >/etc/systemd/system/{name}.{kind}"
        for kind, lines in files.items()
    )
    return f"{'; '.join(write)}; systemctl enable --now {name}.timer; vagusctl health require {rule or name + '.timer'}"


def _image(name: str, variable: str = "disk", size_mib: int = 128) -> str:
    return f"truncate -s {size_mib}M /root/{name}; {variable}=$(losetup --find --show /root/{name})"


def _damaged_ext4(name: str, mount: str, on_error: str) -> str:
    """Mount a new file system, and return once the agent has had the time to see it without errors."""
    mounted = f"mkfs.ext4 -q $disk; mkdir -p {quote(mount)}; mount -o errors={on_error} $disk {quote(mount)}"
    damage = f"echo {name}-damage >/sys/fs/ext4/${{disk#/dev/}}/trigger_fs_error"
    return f'{_image(name)}; {mounted}; systemd-run sh -c "sleep 70; {damage}"'


_CRASH: Final = "ExecStart=/bin/sh -c 'echo Cannot open {}; exit 1'"
# Long names fill a report with few entries.
_LONG: Final = "x" * 200

# These jobs work until tests/ansible/test_timers.py creates /run/jobs-break, and switches sync.timer off.
JOBS: Final = (
    Fault(
        "failed-service/StoppedTimer",
        job("sync", "ExecStart=true"),
        "sync.service is no longer scheduled",
        ends="sync.service on austin is no longer failing",
    ),
    Fault(
        "failed-service/StuckJob",
        job("dump", "ExecStart=sh -c 'while test -e /run/jobs-break; do sleep 1; done'"),
        "dump.service has not finished",
        shows="activating",
    ),
    Fault(
        "failed-service/MissedJob",
        job("copy", "ExecStart=true", "[Unit]", "AssertPathExists=!/run/jobs-break"),
        "copy.service missed a run",
        shows="Assertion failed",
    ),
    Fault(
        "failed-service/FailedJob",
        job("prune", "ExecStart=sh -c 'test ! -e /run/jobs-break || ! echo Cannot open repo'"),
        "prune.service failed",
        shows="Cannot open repo",
    ),
)

# These faults are caused together. None is a consequence of another, because that would get no advice.
FIRST_ROUND: Final = (
    Fault(
        "failed-service/RestartingUnit",
        _service(r"sync@my\x2dnotes.service", _CRASH.format("notes.db"), "Restart=always", "RestartSec=5"),
        r"sync@my\x2dnotes.service keeps restarting",
        shows="Cannot open notes.db",
    ),
    Fault(
        "failed-service/FailedUnit",
        _service(r"backup-my\x2dphotos.service", _CRASH.format("photos.db")),
        r"backup-my\x2dphotos.service failed",
        shows="Cannot open photos.db",
    ),
    Fault(
        "failed-service/StoppedUnit",
        _service("web.service", "ExecStart=sleep infinity")
        + "; vagusctl health require web.service; systemctl stop web",
        "web.service is not running",
        ends="web.service on austin is no longer failing",
    ),
    Fault(
        "full-disk/LowSpace",
        _disk("/mnt/Anna's photos", used_kib=1000),
        "/mnt/Anna's photos is full",
        shows="1000K.*/culprit",
        undo=_empty("/mnt/Anna's photos"),
    ),
    Fault(
        "full-disk/LowInodes",
        _disk("/mnt/mail box", files=97),
        "/mnt/mail box is out of inodes",
        shows="99.*/culprit",
    ),
    Fault(
        "low-disk-space/LowSpace",
        _disk("/mnt/old backups", used_kib=920),
        "/mnt/old backups is filling up",
        shows="920K.*/culprit",
        undo=_empty("/mnt/old backups"),
    ),
    Fault(
        "low-disk-space/LowInodes",
        _disk("/mnt/$cache", files=90),
        "/mnt/$cache is running out of inodes",
        shows="92.*/culprit",
    ),
    Fault(
        "low-disk-space/NearEviction",
        _service("kubelet.service", "ExecStart=sleep infinity") + "; " + _disk("/var/lib/kubelet", used_kib=840),
        "/var/lib/kubelet is filling up",
        shows="840K.*/culprit",
        undo=_empty("/var/lib/kubelet"),
    ),
    Fault(
        "missing-mount/MissingMount",
        # Lose the disk later than the services fail, or their notifications would advise mounting it.
        _disk("/mnt/usb disk")
        + "; cd /; systemd-run --on-active=150 --timer-property=AccuracySec=1 umount '/mnt/usb disk'",
        "/mnt/usb disk is not mounted",
        ends="/mnt/usb disk on austin is no longer missing",
    ),
    Fault(
        "blind-spot/Unread",
        "install -d -m 700 '/home/anna b'; " + _disk("/home/anna b/data"),
        "cannot watch /home/anna b/data",
        ends="can watch /home/anna b/data on austin again",
    ),
    Fault(
        "blind-spot/OmittedMounts",
        f"for n in $(seq 50); do d=/srv/{_LONG}$n; mkdir $d; mount -t tmpfs -o size=100k tmpfs $d; "
        "head -c 60K /dev/zero >$d/data; done",
        "cannot watch all file systems",
        shows="60% /srv/x+50",
        undo=f"umount /srv/{_LONG}*",
    ),
    Fault(
        "blind-spot/OmittedUnits",
        f"vagusctl health ignore 'job-*.service'; for n in $(seq 25); do systemd-run -u job-$n-{_LONG} false; done",
        "cannot list all failed units",
        shows="job-25-x",
        ends="can watch systemd on austin again",
    ),
)

# These faults would hide or change some of the first round, or count as their consequences.
SECOND_ROUND: Final = (
    Fault(
        "failing-check/FailingCheck",
        _service("site.service", "ExecStart=python3 -m http.server -b 127.0.0.1 -d /srv 8001")
        + """; printf '[[checks]]\\nname = "site"\\ntcp = "127.0.0.1:8000"\\n' >>/etc/vagus/agent.toml"""
        + "; systemctl reload vagus-agent",
        "site is down",
        shows=r"127\.0\.0\.1:8001 .*python3",
    ),
    Fault(
        "dns-failure/DnsFailure",
        "nft 'table inet no_dns { chain out { type filter hook output priority 0; th dport 53 reject; }; }'",
        "DNS lookups fail",
        shows=r"(?s)Tailscale DNS.*nameserver \d",
        undo="nft delete table inet no_dns",
    ),
    Fault(
        "full-disk/FullDisk",
        _disk("/mnt/tv shows", used_kib=760) + "; vagusctl thresholds change --disk 75",
        "/mnt/tv shows is above its threshold",
        shows="760K.*/culprit",
    ),
    Fault(
        "blind-spot/Unread",
        "chmod 600 /etc/fstab",
        "cannot watch /etc/fstab",
        ends="can watch /etc/fstab on austin again",
    ),
    Fault(
        "unwritable-disk/Unwritten",
        "chown -R root /var/lib/vagus-agent",
        "cannot save its state",
        ends="can save its state again",
    ),
    Fault(
        "blind-spot/NoSystemd",
        "systemctl stop dbus.socket dbus.service",
        "cannot watch the services",
        ends="can watch systemd on austin again",
    ),
)

AS_KIOSK: Final = "runuser -u kiosk -- env XDG_RUNTIME_DIR=/run/user/1500"


def container(runtime: str, name: str, options: str, script: str = "sleep 99999") -> str:
    return f"{runtime} run -d --pull never --network host --name {name} {options} app /bin/sh -c {quote(script)}"


def user_service(name: str, *settings: str) -> str:
    lines = " ".join(map(quote, ("[Service]", *settings)))
    write = f"printf '%s\\n' {lines} | {AS_KIOSK} tee /home/kiosk/.config/systemd/user/{name}"
    return f"{AS_KIOSK} mkdir -p /home/kiosk/.config/systemd/user; {write}; {AS_KIOSK} systemctl --user start {name}"


def _container_faults(runtime: str) -> tuple[Fault, ...]:
    health = "--health-cmd 'echo No database; false' --health-interval 20s --health-retries 1"
    return (
        Fault(
            "failed-workload/RestartingWorkload",
            container(runtime, f"{runtime}-viewer", "--restart always", "echo No screen; sleep 15; exit 1"),
            f"container {runtime}-viewer keeps restarting",
            shows="No screen",
            undo=f"{runtime} stop -t 0 {runtime}-viewer",
        ),
        Fault(
            "failed-workload/UnhealthyContainer",
            container(runtime, f"{runtime}-wiki", health),
            f"container {runtime}-wiki is unhealthy",
            shows="No database",
            undo=f"{runtime} stop -t 0 {runtime}-wiki",
        ),
        Fault(
            "failed-workload/DeadWorkload",
            container(runtime, f"{runtime}-zigbee", "--restart on-failure:1", "echo No adapter; exit 1"),
            f"container {runtime}-zigbee has died",
            shows="No adapter",
        ),
    )


# These faults need the host of `container_host.py`.
WORKLOADS: Final = (
    *_container_faults("docker"),
    *_container_faults("podman"),
    Fault(
        "failed-workload/DeadWorkload",
        container("sudo -iu kiosk podman", "radio", "--restart on-failure:1", "echo No sound card; exit 1"),
        "container radio of kiosk has died",
        shows="No sound card",
    ),
    Fault(
        "failed-workload/RestartingWorkload",
        user_service("browser.service", _CRASH.format("display"), "Restart=always", "RestartSec=10"),
        "user service browser.service of kiosk keeps restarting",
        shows="Cannot open display",
    ),
    Fault(
        "failed-workload/FailedUserService",
        user_service("restic.service", _CRASH.format("repository")),
        "user service restic.service of kiosk failed",
        shows="Cannot open repository",
    ),
    Fault(
        "failed-workload/RestartingWorkload",
        "docker swarm init --advertise-addr 127.0.0.1 --listen-addr 127.0.0.1; docker service create --detach "
        "--no-resolve-image --network host --name shop app /bin/sh -c 'echo No license; sleep 10; exit 1'",
        "container shop keeps restarting",
        shows="No license",
        undo="docker service rm shop; docker swarm leave --force",
    ),
    Fault(
        "failed-workload/StoppedWorkload",
        container("docker", "dns", "") + "; vagusctl health require container:dns; docker stop -t 0 dns",
        "container dns is not running",
        shows="dns$",
    ),
)
# Debian starts root's Podman containers at boot, but not those of users.
AFTER_REBOOT: Final = Fault(
    "failed-workload/DeadWorkload",
    "",
    "container rootless-web of kiosk has died",
    ends="container rootless-web of kiosk on austin has ended",
)
RUNTIME_FAULTS: Final = (
    Fault(
        "blind-spot/RuntimeProblem",
        "systemctl disable --now podman.socket podman.service",
        "cannot watch the container runtime Podman",
        ends="can watch the container runtime Podman on austin again",
    ),
    Fault(
        "unresponsive-runtime/RuntimeProblem",
        "kill -STOP $(systemctl show -P MainPID docker)",
        "Docker is not responding",
        ends="Docker on austin responds again",
    ),
)

_POD_VOLUME: Final = "/var/lib/kubelet/pods/1/volumes/kubernetes.io~csi/data/mount"
_MIRROR: Final = "mdadm --create {} --run --assume-clean --level 1 --raid-devices 2 $one $two"

# A container shares the kernel's log, memory and block devices with the machine that runs the tests. These faults are
# therefore caused in a virtual machine, whose controller has `OWN_KERNEL_SETTINGS`.
OWN_KERNEL: Final = (
    Fault(
        "full-conntrack-table/FullConntrack",
        "nft 'table inet track { chain out { type filter hook output priority 0; ct state new accept; }; }'; "
        "sysctl net.netfilter.nf_conntrack_max=400 net.netfilter.nf_conntrack_udp_timeout=9000; "
        "bash -c 'for port in $(seq 370); do echo >/dev/udp/127.0.0.9/$port; done'",
        "conntrack table is nearly full",
        shows=r"dst=127\.0\.0\.9",
        ends="the conntrack table on pi has room again",
    ),
    Fault(
        "read-only-disk/ReadOnlyDisk",
        _damaged_ext4("card", "/mnt/card", "remount-ro"),
        "/mnt/card turned read-only",
        shows="card-damage",
    ),
    Fault(
        "read-only-disk/ReadOnlyVolume",
        _damaged_ext4("volume", _POD_VOLUME, "remount-ro"),
        "a pod's volume turned read-only",
        shows="volume-damage",
    ),
    Fault(
        "disk-errors/DiskErrors",
        _damaged_ext4("usb", "/mnt/usb", "continue"),
        "/mnt/usb has errors",
        shows="usb-damage",
    ),
    Fault(
        "disk-errors/BtrfsErrors",
        f"{_image('photos', size_mib=256)}; mkfs.btrfs -q --data dup $disk; "
        "mkdir '/mnt/my photos'; mount $disk '/mnt/my photos'; "
        "echo holiday-photo | dd of='/mnt/my photos/1' bs=64k conv=sync,fsync; "
        "echo damage | dd of=$disk conv=fsync bs=1 seek=$(grep -abom1 holiday-photo /root/photos | cut -d: -f1); "
        "btrfs filesystem sync '/mnt/my photos'; btrfs scrub start -B -r '/mnt/my photos' || true",
        "/mnt/my photos has errors",
        ends="/mnt/my photos on pi reports no errors",
    ),
    Fault(
        "disk-errors/CrashedMount",
        f"mkdir /srv/a /srv/b; {_fstab('/srv/a:/srv/b', '/mnt/media pool', 'fuse.mergerfs', 'allow_other')}; "
        "kill -KILL $(pidof mergerfs)",
        "the program behind /mnt/media pool crashed",
        ends="/mnt/media pool on pi reports no errors",
    ),
    Fault(
        "degraded-raid/DegradedRaid",
        f"{_image('a1', 'one')}; {_image('a2', 'two')}; {_MIRROR.format('/dev/md1')}; mdadm /dev/md1 --fail $two",
        "RAID /dev/md1 is degraded",
        shows="faulty +/dev/loop",
    ),
    Fault(
        "degraded-raid/InactiveRaid",
        f"{_image('b1', 'one')}; {_image('b2', 'two')}; {_MIRROR.format('/dev/md2')}; udevadm settle; "
        "mdadm --stop /dev/md2; losetup --detach $two; mdadm --incremental $one",
        "RAID /dev/md2 is not running",
        shows="(?s)Total Devices : 1.*State : inactive",
    ),
    Fault(
        "degraded-raid/DegradedPool",
        f"{_image('c1', 'one')}; {_image('c2', 'two')}; mkfs.btrfs -q -d raid1 -m raid1 $one $two; udevadm settle; "
        # An unplugged disk loses its device file too.
        "losetup --detach $two; rm $two; mkdir '/mnt/my mirror'; mount -o degraded $one '/mnt/my mirror'",
        "RAID /mnt/my mirror is degraded",
        shows="(?i)missing",
    ),
    Fault(
        "unresponsive-device/Unread",
        "touch /run/nas-gone",
        "/mnt/nas is not responding",
        shows="nas:/export",
    ),
    Fault(
        "out-of-memory/OutOfMemory",
        "! systemd-run --wait --collect -p MemoryMax=32M python3 -c 'b\"x\" * 10**8'",
        "out of memory",
        shows="oom-kill.*task=python3",
    ),
    Fault(
        "low-memory/LowMemory",
        "systemd-run --unit hog sh -c 'dd if=/dev/zero bs=400M count=1 | sleep infinity'",
        "low memory",
        shows=r"(?s)COMMAND[^\n]*\n[^\n]* dd",
        undo="systemctl stop hog",
    ),
)
# The low threshold leaves memory for the other faults.
OWN_KERNEL_SETTINGS: Final = "thresholds = [{ memory_used = 0.5 }]\n"

_NEEDS_CLUSTER: Final = "it needs a running Kubernetes, which these hosts do not have"
_STALLS_TEST_MACHINE: Final = "the machine that runs the tests would have to stall for 20 minutes or more"
_NEEDS_DRIVE: Final = "only a real or an emulated drive has SMART; tests/kernel runs smartctl on emulated ones"

# The rows whose commands no test pastes, with the reason.
NOT_CAUSED: Final = {
    "unknown-service-state/UnknownUnit": "it takes 15 minutes, and is otherwise a consequence of blind-spot/NoSystemd",
    "expired-certificate/ClusterCertificate": _NEEDS_CLUSTER,
    "expiring-certificate/ClusterCertificate": _NEEDS_CLUSTER,
    "kubernetes-api-failure/ApiServerDown": _NEEDS_CLUSTER,
    "unready-service/UnreadyService": _NEEDS_CLUSTER,
    "broken-tailscale/BrokenTailscale": "tests/tailscale/test_hidden_faults.py shows that a restart ends the fault",
    "kubernetes-pressure/DiskPressure": _NEEDS_CLUSTER,
    "kubernetes-pressure/NodePressure": _NEEDS_CLUSTER,
    "io-stall/Thrashing": _STALLS_TEST_MACHINE,
    "io-stall/SlowDisk": _STALLS_TEST_MACHINE,
    "stalling-disk/StallingDisk": _STALLS_TEST_MACHINE,
    "failing-disk/Drive": _NEEDS_DRIVE,
    "disk-temperature/Drive": _NEEDS_DRIVE,
    "rising-bad-sectors/Drive": _NEEDS_DRIVE,
    "worn-ssd/Drive": _NEEDS_DRIVE,
    "overdue-updates/LongWait": "it takes at least a day",
    "busy-cpu/BusyCpu": "all cores of the machine that runs the tests would have to be busy for an hour",
    "wrong-clock/WrongClock": "a host shares its clock with its controller, and a container cannot set it",
    "no-coordination-server/NoCoordination": "it takes 30 minutes",
    "network-stalls/Stalled": "it needs peers, and the advice has a command only for a host with Wi-Fi",
    "refused-address/FalseClaim": "it needs a second node in a fleet with failover",
    "blind-spot/UnreadableContainer": "it needs a damaged overlay, and a booted host's Docker cannot use overlays",
    "blind-spot/RepeatingService": "it needs a host without the helper; the tests of the installer run its command",
    "blind-spot/UnwatchedEtcd": "it needs a host without discovery; the tests of the installer run its command",
    "blind-spot/UnwatchedK3s": _NEEDS_CLUSTER,
    "stopped-tailscale/StoppedTailscale": "it needs a frugal node that reaches its broker without Tailscale",
    "expiring-tailscale-key/ExpiringKey": "a new login needs a browser",
    "due-tailscale-key/ExpiringKey": "a new login needs a browser",
    "left-out/LeftOut": "it needs a fleet of more than 80 nodes",
    "blind-spot/OldAgent": "it needs a second node that has run an unsupported release for 30 minutes",
}
