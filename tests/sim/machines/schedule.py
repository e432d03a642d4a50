"""The kinds of machine fault, the events that make them hard to track, and random schedules of both.

The codes and times repeat docs/reference/health.md. They are not imported, so that a wrong row in the product fails.
"""

from __future__ import annotations

import random
from typing import Final, NamedTuple

from vagus_lab.soak.schedule import TimedFault

NODES: Final = ("berlin", "oslo", "tokyo")
STEP_S: Final = 10
# One node runs a check of another node's service.
CHECKER, CHECKED = NODES[:2]
DATA, USB = "/mnt/data", "/mnt/usb"
REQUIRED: Final = "k3s.service"
# This kind is never scheduled. A node has it whenever systemd hangs.
UNKNOWN_STATE: Final = "state-unknown"
# For each kind of restart loop: its unit, and the seconds between two crashes.
LOOPS: Final = {"fast-loop": ("frigate.service", 30), "slow-loop": ("zigbee.service", 120)}
# Seconds between OOM kills while the simulated fault "oom-kills" is active.
OOM_INTERVAL_S: Final = 120


class Kind(NamedTuple):
    """A kind of fault. It must be found after `hold_s`, and cannot be checked while the kind `hidden_by` is active.

    `subject` is "" if a node can have only one fault with this code.
    """

    code: str
    subject: str = ""
    hold_s: int = 120
    hidden_by: str = ""


KINDS: Final = {
    "disk-full": Kind("full-disk", DATA, 0, "disk-hangs"),
    "disk-low": Kind("low-disk-space", DATA, 120, "disk-hangs"),
    "inodes-low": Kind("low-disk-space", "/"),
    "read-only": Kind("read-only-disk", DATA, 120, "disk-hangs"),
    "disk-errors": Kind("disk-errors", DATA, 120, "disk-hangs"),
    "disk-hangs": Kind("unresponsive-device", DATA, 60),
    "unmounted": Kind("missing-mount", USB),
    "raid": Kind("degraded-raid", "md0"),
    "unwritable": Kind("unwritable-disk", "", 0),
    "unit-fails": Kind("failed-service", "jellyfin.service", 120, "systemd-hangs"),
    "job-fails": Kind("failed-service", "backup.service", 120, "systemd-hangs"),
    "unit-stops": Kind("failed-service", REQUIRED, 120, "systemd-hangs"),
    # The agent may need four minutes to see the first restart, and then waits for several more.
    "fast-loop": Kind("failed-service", LOOPS["fast-loop"][0], 420, "systemd-hangs"),
    "slow-loop": Kind("failed-service", LOOPS["slow-loop"][0], 720, "systemd-hangs"),
    "systemd-hangs": Kind("blind-spot", "systemd"),
    UNKNOWN_STATE: Kind("unknown-service-state", REQUIRED, 900),
    "sensors-fail": Kind("blind-spot", "/sys/class/thermal/thermal_zone0/temp"),
    "memory-unreadable": Kind("blind-spot", "/proc/meminfo"),
    "worn": Kind("worn-disk", "mmcblk0"),
    "check-fails": Kind("failing-check", "check:web"),
    "peer-check-fails": Kind("failing-check", "check:share"),
    "cpu": Kind("busy-cpu", "", 3600),
    "pressure": Kind("kubernetes-pressure"),
    "api": Kind("kubernetes-api-failure", "", 240),
    "conntrack": Kind("full-conntrack-table"),
    "dns": Kind("dns-failure"),
    "coordination": Kind("no-coordination-server", "", 1800),
    "clock": Kind("wrong-clock", "", 2400),
    "hot": Kind("high-temperature", "", 240, "sensors-fail"),
    "throttled": Kind("thermal-throttling", "", 240, "sensors-fail"),
    "nvme-hot": Kind("high-nvme-temperature", "", 60, "sensors-fail"),
    "low-voltage": Kind("undervoltage", "", 10, "sensors-fail"),
    "voltage-dips": Kind("undervoltage", "", 120, "sensors-fail"),
    "low-memory": Kind("low-memory", "", 30, "memory-unreadable"),
    "oom-kills": Kind("out-of-memory", "", OOM_INTERVAL_S, "memory-unreadable"),
    "stalls": Kind("network-stalls", "", 240),
}
# Only one node gets each of these faults. Two wrong clocks or two stalling nodes would make the blame ambiguous.
_ONLY_ON: Final = {"clock": NODES[:1], "stalls": NODES[-1:], "peer-check-fails": (CHECKED,)}

# The events that silence a node, with their possible durations in seconds.
SILENCES: Final = {
    "broker-cut": (30, 200, 1200),
    "reboot": (60, 90, 600),
    "agent-stop": (10, 10, 300),
    "agent-crash": (10, 10, 300),
}
# The last two wait for the next notification. The controller then dies before it has saved it, or has sent it.
OUTAGES: Final = ("controller-stop", "controller-crash", "crash-before-save", "crash-before-send")
CHANNEL_DOWN: Final = "channel-down"
# "ack-KIND" acknowledges the incident of that fault, if it has one.
ACK: Final = "ack-"

_SCHEDULE_S: Final = 7200
_FAULTS: Final = 14
# The seconds by which a fault outlasts its hold time.
_EXTRA_S: Final = (-60, 60, 300, 900, 900, 1800, 4500)


def draw(seed: int) -> list[TimedFault]:
    """Return faults that crowd on one node. Most of them meet an event that could hide them or end them early."""
    rng = random.Random(seed)
    crowded = rng.choice(NODES)
    # A few kinds per schedule, so that the same fault comes back, and appears on several nodes.
    kinds = rng.sample(sorted(KINDS.keys() - {UNKNOWN_STATE}), 9)
    faults: list[TimedFault] = []
    for _ in range(_FAULTS):
        kind = rng.choice(kinds)
        node = rng.choice(_ONLY_ON.get(kind, (*NODES, crowded, crowded)))
        seconds = max(KINDS[kind].hold_s + rng.choice(_EXTRA_S), STEP_S)
        start = rng.randrange(0, max(_SCHEDULE_S - seconds, STEP_S), STEP_S)
        if rng.random() < 0.35:
            # Begin near another fault, or when the nodes join.
            start = rng.choice([0, *(fault.start for fault in faults)]) + rng.choice((0, 30, 300))
        # The limit for a busy CPU depends on the node's earlier jobs, which the checks do not model.
        if kind != "cpu" or all(fault.kind != kind for fault in faults):
            faults.append(TimedFault(kind, (node,), start, seconds))
    events = [event for fault in faults for event in _draw_events(rng, fault)]
    return sorted({*faults, *events}, key=lambda fault: (fault.start, fault))


def _draw_events(rng: random.Random, fault: TimedFault) -> list[TimedFault]:
    """Return events during `fault`. They begin close together, as when a controller restarts while a node is silent."""
    at = rng.randrange(fault.start, fault.end, STEP_S)
    silence, outage = rng.choice(sorted(SILENCES)), rng.choice(OUTAGES)
    choices = (
        (0.3, ACK + fault.kind, fault.nodes, STEP_S),
        (0.4, KINDS[fault.kind].hidden_by, fault.nodes, rng.choice((60, 400, 1200))),
        (0.35, silence, fault.nodes, rng.choice(SILENCES[silence])),
        (0.3, outage, (), rng.choice((10, 60, 400)) + 300 * outage.startswith("crash")),
        (0.05, CHANNEL_DOWN, (), rng.choice((200, 900))),
    )
    return [
        TimedFault(kind, nodes, at + rng.choice((0, 10, 50, 200)), seconds)
        for chance, kind, nodes, seconds in choices
        if rng.random() < chance and kind
    ]


def parse(text: str) -> list[TimedFault]:
    """Read faults in the form KIND:NODE:START:SECONDS. Raises `ValueError`."""
    kinds = {*KINDS, *SILENCES, *OUTAGES, CHANNEL_DOWN} - {UNKNOWN_STATE}
    faults = []
    for word in text.split():
        fields = word.split(":")
        if len(fields) != 4 or not all(field.isdecimal() and int(field) % STEP_S == 0 for field in fields[2:]):
            raise ValueError(f"{word}: expected KIND:NODE:START:SECONDS, with multiples of {STEP_S} seconds")
        kind, node = fields[:2]
        if kind not in kinds and kind.removeprefix(ACK) not in KINDS:
            raise ValueError(f"{word}: the kinds are {', '.join(sorted(kinds))} and {ACK}KIND")
        if node not in (nodes := ("",) if kind in (*OUTAGES, CHANNEL_DOWN) else NODES):
            raise ValueError(f"{word}: NODE must be one of {nodes}")
        faults.append(TimedFault(kind, (node,) if node else (), int(fields[2]), int(fields[3])))
    return faults
