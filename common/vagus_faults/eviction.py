"""Knows which disks the kubelet watches, and when it evicts pods by default. Reports do not carry its settings."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final, NamedTuple

from vagus_faults.observation import Observation
from vagus_protocol.messages import Disk

_KUBELET_DIRECTORY: Final = "/var/lib/kubelet"


class Kubelet(NamedTuple):
    """The used shares at which vagus warns and pods are evicted, and the directories of the pods and their images."""

    warns_at: float
    evicts_at: float
    directories: tuple[str, ...]


def _upstream(*directories: str) -> Kubelet:
    # The kubelet removes unused images until 80 % is used, so only a fuller disk is a reason to warn.
    return Kubelet(0.82, 0.85, directories)


_K3S: Final = Kubelet(0.9, 0.95, (_KUBELET_DIRECTORY, "/var/lib/rancher/k3s/agent/containerd"))
_BY_UNIT: Final = (
    (re.compile(r"k3s(-.+)?\.service"), _K3S),
    (
        re.compile(r"rke2-(server|agent)\.service"),
        _K3S._replace(directories=(_KUBELET_DIRECTORY, "/var/lib/rancher/rke2/agent/containerd")),
    ),
    (re.compile(r"kubelet\.service"), _upstream(_KUBELET_DIRECTORY, "/var/lib/containerd")),
    (re.compile(r"k0sworker\.service"), _upstream("/var/lib/k0s/kubelet", "/var/lib/k0s/containerd")),
)


def find_kubelet(seen: Observation) -> Kubelet | None:
    """Return the node's kind of kubelet. A Kubernetes Node without a known service is assumed to run k3s."""
    running = seen.trends.units.active.running if seen.trends.units.active is not None else ()
    known = (kubelet for pattern, kubelet in _BY_UNIT if any(map(pattern.fullmatch, running)))
    return next(known, _K3S if seen.around.is_kubernetes_node else None)


def mount_of(directory: str, mounts: Iterable[str]) -> str:
    return max((mount for mount in mounts if f"{directory}/".startswith(mount.rstrip("/") + "/")), key=len, default="")


def disks_of(kubelet: Kubelet, seen: Observation) -> list[Disk]:
    """Return the disks that hold the kubelet's directories, the fullest first."""
    mounts = [*(disk.mount for disk in seen.disks), *(entry.what for entry in seen.unread)]
    holders = {mount_of(directory, mounts) for directory in kubelet.directories}
    return sorted((disk for disk in seen.disks if disk.mount in holders), key=lambda disk: -disk.used)
