"""Text for a machine's problems (disk, power, heat, memory) and their remedies."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from vagus_controller.core.detect.machine import health_text
from vagus_controller.core.detect.machine.facts import (
    FalseClaim,
    FullDisk,
    HighSensor,
    HighTemperature,
    LowMemory,
    MachineProblem,
    OutOfMemory,
    Stalled,
    Throttled,
    Undervoltage,
)
from vagus_controller.core.fleet.oom import SERVICE
from vagus_controller.models.durations import seconds
from vagus_controller.models.phrases import join_limited, limit_lines
from vagus_protocol import claims_text
from vagus_protocol.messages import Unread, Unwritten

SAVED: Final = "history is on disk"
# Maps the cause of a failed disk write to its description and its remedy.
_DISK: Final = {
    "EROFS": (
        "its file system is read-only",
        "check `sudo dmesg` there. A failing SD card turns read-only and must be replaced",
    ),
    "ENOSPC": ("its disk is full", "free some space there"),
    "EDQUOT": ("its quota is used up", "free some space there"),
    "EIO": ("its disk reports errors", "check `sudo dmesg` there, and replace the disk"),
    "EACCES": ("the agent has no permission", "run `sudo chown -R vagus-agent` on that directory"),
    "hangs": ("its disk is not responding", "check `sudo dmesg` there, and the disk's cable or server"),
}
_SPELLING: Final = {"cpu": "CPU", "raid": "RAID", "api": "API", "kubernetes": "Kubernetes"}


def state_name(state: str) -> str:
    return " ".join(_SPELLING.get(word, word) for word in state.split("-")).replace("read only", "read-only")


def describe(problems: Iterable[MachineProblem]) -> str:
    return "; ".join(limit_lines(list(map(_problem, problems)))) or "no problem reported"


def oom_remedy(node: str, problem: OutOfMemory) -> str:
    restart = f", and make sure that {_victims(problem)} came back" if problem.victims else ""
    return f"run `sudo journalctl -k -g oom` on {node} to see what was killed, free memory or raise its limit{restart}"


def _victims(problem: OutOfMemory) -> str:
    return join_limited(name.replace(SERVICE, "service ", 1) for name in problem.victims)


def _problem(problem: MachineProblem) -> str:
    match problem:
        case Unwritten():
            cause, remedy = _DISK.get(problem.cause, (f"of {problem.cause}", "see the agent's log"))
            return f"{problem.what} cannot be written, because {cause}: {remedy}"
        case Unread():
            return f"{problem.what} is not responding: check `sudo dmesg` there, and the device's cable or server"
        case FalseClaim(claim, refused_by):
            sources = join_limited(node or "the controller" for node in refused_by)
            return f"{claims_text.describe(claim)} (reported by {sources}): {claims_text.remedy(claim)}"
        case Undervoltage():
            return "under-voltage: replace the power supply or its cable"
        case Throttled(celsius):
            heat = f" ({celsius:.0f} °C)" if celsius else ""
            return f"the CPU is thermally throttled{heat}: improve its cooling"
        case HighTemperature(celsius, threshold):
            return f"{celsius:.0f} °C (threshold {threshold:.0f} °C): improve its cooling"
        case HighSensor(sensor, value, threshold):
            summary = f"{sensor.title} is {sensor.show(value)} (threshold {sensor.show(threshold)})"
            return f"{summary}: {sensor.remedy}" if sensor.remedy else summary
        case FullDisk(mount, used, threshold):
            return f"{mount} is {used:.0%} full (threshold {threshold:.0%}): free some space there"
        case LowMemory(used, available_bytes, threshold):
            return (
                f"memory use reached {used:.0%}, with {available_bytes / 2**20:.0f} MiB available (threshold "
                f"{threshold:.0%}): stop or move workloads before the kernel kills a process"
            )
        case OutOfMemory(kills, victims):
            killed = f"the kernel killed {'1 process' if kills == 1 else f'{kills} processes'} for lack of memory (OOM)"
            if victims:
                return f"{killed}, which is probably why {_victims(problem)} stopped: free memory there"
            return f"{killed}: free memory there, or raise the limit of the container that was killed"
        case Stalled(peers, longest_s, wifi):
            names = ", ".join(limit_lines(list(peers), 3))
            delay = f"packets to {names} are delayed by up to {seconds(longest_s)} on all paths, without loss"
            if wifi:
                command = f"sudo iw dev {wifi} set power_save off"
                return f"{delay}. Wi-Fi is the likely cause, so use a cable, or try `{command}`"
            return f"{delay}: check both ends for Wi-Fi, or for an upload that saturates the uplink"
        case _:
            return health_text.describe(problem)
