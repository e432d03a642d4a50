"""Says which systemd units an agent watches. The controller needs this to refuse rules about other units."""

from __future__ import annotations

import re
from typing import Final

from vagus_protocol.messages import Units

TAILSCALED: Final = "tailscaled.service"
# Units that exist for one login, connection, command, container or health check, and the kernel's own mounts.
_SHORT_LIVED: Final = re.compile(
    r"(user|user-runtime-dir|(\w+-)?getty|autovt|sshd?|systemd-coredump|vagus-(netmap|repair|workloads))@"
    r"|console-getty\.|run-[a-z][0-9a-f]+[-.]|[0-9a-f]{64}|.*\.scope$"
    r"|(run|sys|proc|dev|snap|var-lib-(docker|kubelet|containers))-.*mount$"
)


def is_watched(unit: str) -> bool:
    return not _SHORT_LIVED.match(unit)


def default_unit(timer: str) -> str:
    """Return the unit that a timer starts unless it names another."""
    return f"{timer.removesuffix('.timer')}.service"


def has_failed(units: Units | None, name: str) -> bool:
    return units is not None and (name in units.failed or name in units.more_failed)
