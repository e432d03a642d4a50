"""Short labels for the codes of machine faults, and for the subjects that health rules name."""

from __future__ import annotations

from typing import Final

from vagus_faults.specs import BY_CODE, SPECS
from vagus_protocol.metrics import SENSORS

_ABBREVIATIONS: Final = {
    "api": "API",
    "cpu": "CPU",
    "dns": "DNS",
    "https": "HTTPS",
    "io": "I/O",
    "magicdns": "MagicDNS",
    "raid": "RAID",
    "ssd": "SSD",
    "tailscale": "Tailscale",
}


def _words(code: str) -> str:
    return " ".join(_ABBREVIATIONS.get(word.lower(), word) for word in code.split("-"))


def _in_sentence(title: str) -> str:
    """Lower the first letter of a title, unless it starts with an abbreviation such as NVMe."""
    return title if title[1:2].isupper() else title[:1].lower() + title[1:]


FAULT_LABELS: Final = {
    **{code: _words(code.capitalize()) for code in BY_CODE},
    **{sensor.state: f"High {_in_sentence(sensor.title)}" for sensor in SENSORS},
}
# The subjects that are a fixed word, as they read inside a sentence.
# Every other subject is the name of a unit, a mount or a device.
SUBJECT_LABELS: Final = {
    **{spec.fixed_subject: f"the {_words(spec.fixed_subject)}" for spec in SPECS if spec.fixed_subject},
    "address": "the refused address",
    "agent-state": "the agent's state file",
    "agent-version": "the agent's version",
    "conntrack": "the conntrack table",
    "cpu": "CPU use",
    "dns": "DNS",
    "etcd-disk": "etcd's disk",
    "fleet-size": "the fleet's size",
    "io": "disk I/O",
    "kubernetes": "Kubernetes",
    "kubernetes-services": "the list of Kubernetes Services",
    "magicdns": "MagicDNS",
    "memory": "memory use",
    "mounts": "the list of mounts",
    "oom": "running out of memory",
    "power": "the power supply",
    "reboot": "the pending reboot",
    "stalls": "network stalling",
    "systemd": "the state of systemd",
    "tailscale": "Tailscale's coordination server",
    "tailscale-key": "the Tailscale key",
    "tailscale-routing": "Tailscale's routing",
    "temperature": "CPU temperature",
    "updates": "the age of updates",
    **{sensor.name: _in_sentence(sensor.title) for sensor in SENSORS},
}


def fault_label(code: str) -> str:
    return FAULT_LABELS.get(code, "Fault")
