"""Short labels for the codes of machine faults, and for the subjects that health rules name."""

from __future__ import annotations

from typing import Final

from vagus_protocol.metrics import SENSORS


def _in_sentence(title: str) -> str:
    """Lower the first letter of a title, unless it starts with an abbreviation such as NVMe."""
    return title if title[1:2].isupper() else title[:1].lower() + title[1:]


FAULT_LABELS: Final = {
    "full-disk": "Full disk",
    "low-disk-space": "Low disk space",
    "read-only-disk": "Read-only disk",
    "missing-mount": "Missing mount",
    "disk-errors": "Disk errors",
    "worn-disk": "Worn disk",
    "unresponsive-device": "Unresponsive device",
    "unwritable-disk": "Unwritable disk",
    "degraded-raid": "Degraded RAID",
    "out-of-memory": "Out of memory",
    "low-memory": "Low memory",
    "io-stall": "I/O stall",
    "undervoltage": "Undervoltage",
    "thermal-throttling": "Thermal throttling",
    "high-temperature": "High temperature",
    "refused-address": "Refused address",
    "left-out": "Left out",
    "full-conntrack-table": "Full conntrack table",
    "dns-failure": "DNS failure",
    "no-coordination-server": "No coordination server",
    "network-stalls": "Network stalls",
    "failed-service": "Failed service",
    "failing-check": "Failing check",
    "unknown-service-state": "Unknown service state",
    "kubernetes-api-failure": "Kubernetes API failure",
    "kubernetes-pressure": "Kubernetes pressure",
    "busy-cpu": "Busy CPU",
    "stolen-cpu": "Stolen CPU",
    "wrong-clock": "Wrong clock",
    "blind-spot": "Blind spot",
    **{sensor.state: f"High {_in_sentence(sensor.title)}" for sensor in SENSORS},
}
# The subjects that are a fixed word, as they read inside a sentence.
# Every other subject is the name of a unit, a mount or a device.
SUBJECT_LABELS: Final = {
    "address": "the refused address",
    "agent-state": "the agent's state file",
    "agent-version": "the agent's version",
    "clock": "the clock",
    "conntrack": "the conntrack table",
    "cpu": "CPU use",
    "dns": "DNS",
    "fleet-size": "the fleet's size",
    "io": "disk I/O",
    "kubernetes": "Kubernetes",
    "memory": "memory use",
    "mounts": "the list of mounts",
    "oom": "running out of memory",
    "power": "the power supply",
    "stalls": "network stalling",
    "systemd": "the state of systemd",
    "tailscale": "Tailscale's coordination server",
    "temperature": "CPU temperature",
    **{sensor.name: _in_sentence(sensor.title) for sensor in SENSORS},
}


def fault_label(code: str) -> str:
    return FAULT_LABELS.get(code, "Fault")
