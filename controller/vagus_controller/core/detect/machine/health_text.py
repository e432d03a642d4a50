"""Text for the faults that `health.py` finds. Each has a description and a remedy."""

from __future__ import annotations

from shlex import quote

from vagus_controller.core.detect.machine import facts
from vagus_controller.models.durations import seconds
from vagus_controller.models.phrases import count, join_and, join_limited
from vagus_protocol.messages import DegradedRaid


def describe(problem: facts.HealthProblem) -> str:
    if isinstance(problem, facts.DiskProblem):
        return ": ".join(_disk(problem))
    return ": ".join(_service(problem) if isinstance(problem, facts.ServiceProblem) else _system(problem))


def _disk(problem: facts.DiskProblem) -> tuple[str, str]:
    match problem:
        case facts.LowSpace(mount, used, free_bytes, full_in_s):
            free = f"{free_bytes / 2**30:.1f} GiB" if free_bytes >= 2**30 else f"{free_bytes >> 20} MiB"
            forecast = "" if full_in_s is None else f", and will be full in about {_roughly(full_in_s)}"
            return (
                f"disk {mount} is {used:.0%} full, with {free} free{forecast}",
                f"run `sudo du -xh -d2 {quote(mount)} | sort -h | tail` to see what takes the space",
            )
        case facts.LowInodes(mount, used):
            return (
                f"disk {mount} has used {used:.0%} of its inodes, and each new file needs one",
                f"run `sudo du -x --inodes -d3 {quote(mount)} | sort -n | tail` to find the many small files",
            )
        case facts.ReadOnlyDisk(mount):
            return f"disk {mount} has turned read-only", "check `sudo dmesg`, and replace the disk if it shows errors"
        case facts.DiskErrors(mount, None):
            return f"disk {mount} cannot be read", "check `sudo dmesg`, and the disk's cable or server"
        case facts.DiskErrors(mount, errors):
            return (
                f"the file system on {mount} has recorded {count(errors or 0, 'error')}",
                "check `sudo dmesg`, back up its data, and repair it with fsck or `btrfs scrub`",
            )
        case facts.MissingMount(mount):
            return f"nothing is mounted on {mount}", f"check the disk, then run `sudo mount {quote(mount)}`"
        case DegradedRaid():
            return (
                f"RAID {problem.device} runs on {problem.working} of {problem.disks} disks",
                f"run `sudo mdadm --detail {quote(problem.device)}`, and replace the failed disk",
            )


def _service(problem: facts.ServiceProblem) -> tuple[str, str]:
    match problem:
        case facts.FailedUnit(name):
            return f"{name} has failed", f"run `sudo journalctl -eu {quote(name)}` to see why"
        case facts.RestartingUnit(name):
            return f"{name} keeps restarting", f"run `sudo journalctl -eu {quote(name)}` to see why"
        case facts.StoppedUnit(name):
            return f"{name} must be running, but is not", f"run `sudo systemctl start {quote(name)}`"
        case facts.UnknownUnit(name):
            return (
                f"{name} must be running, but its state is unknown",
                "upgrade the agent if it is older than 0.6, and check `systemctl status dbus`",
            )
        case facts.FailingCheck(name, source, reason):
            return (
                f"the check {name} from {source} keeps failing ({reason or 'no answer'})",
                "run `sudo ss -ltnp` to see whether the service listens, and check its log",
            )


def _system(problem: facts.SystemProblem) -> tuple[str, str]:
    match problem:
        case facts.BusyCpu(busy_s, process):
            cause = f", and {process} uses the most CPU" if process else ""
            return (
                f"all cores have been busy for {seconds(busy_s)}{cause}",
                "run `top`, and stop a process that is stuck",
            )
        case facts.FullConntrack(used):
            return (
                f"the conntrack table is {used:.0%} full, and a full table drops new connections",
                "run `sudo conntrack -L` to find their source, or raise the sysctl `net.netfilter.nf_conntrack_max`",
            )
        case facts.WrongClock(ahead_s):
            return (
                f"the clock is {seconds(abs(ahead_s))} {'ahead of' if ahead_s > 0 else 'behind'} the fleet's",
                "run `timedatectl` there and on the controller, then `sudo timedatectl set-ntp true` where it is wrong",
            )
        case facts.DnsFailure(nodes, tailscaled_silent):
            return (
                f"DNS lookups fail on {join_limited(nodes)}",
                "tailscaled does not answer either, so run `sudo systemctl restart tailscaled`"
                if tailscaled_silent
                else "run `tailscale dns status` and `cat /etc/resolv.conf`, and check the name servers that they list",
            )
        case facts.NoCoordination(nodes):
            return (
                f"Tailscale on {join_limited(nodes)} cannot reach its coordination server, so it learns of no changes",
                "run `tailscale status` and `tailscale netcheck`",
            )
        case facts.NodePressure(conditions):
            return (
                f"Kubernetes reports {join_and(list(conditions))}, and may evict pods",
                "run `kubectl describe nodes` to see what has run low",
            )
        case facts.ApiServerDown(error, nodes):
            return (
                f"{join_limited(nodes)} cannot query Kubernetes ({error})",
                "run `kubectl get --raw /readyz` on a server, and check the log of k3s or the kubelet there",
            )


def _roughly(value_s: float) -> str:
    return f"{value_s / 3600:.0f} h" if value_s >= 5400 else f"{max(round(value_s / 600), 1) * 10} min"
