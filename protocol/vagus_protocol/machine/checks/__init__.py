"""The table of everything that vagus checks on a machine. `check.py` explains the columns.

To add a check, add a row to the module for its subject; see common-changes.md. The events, the incident, the
notifications, the page, the metric, the doctor and the rule that ignores it need no further code.
"""

from __future__ import annotations

from typing import Any, Final

from vagus_protocol.machine.check import Check
from vagus_protocol.machine.checks import (
    blind_spots,
    cluster,
    hardware,
    kubernetes_services,
    memory,
    mounts,
    network,
    redundancy,
    release,
    service_checks,
    services,
    space,
    system,
    tailscale,
    unwatched_cluster,
    workloads,
)

# A node's faults of the same severity are listed in this order, so causes come before their effects.
# The worst stage of a fault must come first, because the doctor shows only that one.
CHECKS: Final[tuple[Check[Any], ...]] = (
    *space.CHECKS,
    *mounts.CHECKS,
    *redundancy.CHECKS,
    *memory.CHECKS,
    *hardware.CHECKS,
    *tailscale.CHECKS,
    *network.CHECKS,
    *services.CHECKS,
    *cluster.CHECKS,
    *system.CHECKS,
    *release.CHECKS,
    *workloads.CHECKS,
    *blind_spots.CHECKS,
    *unwatched_cluster.CHECKS,
    *kubernetes_services.CHECKS,
    *service_checks.CHECKS,
)
# The first row of each code.
BY_CODE: Final = {check.code: check for check in reversed(CHECKS)}
GROUPED_CODES: Final = {check.code for check in CHECKS if check.comes_in_groups}
# The key of the owner's threshold that applies to all stages of a fault.
THRESHOLDS: Final = {check.family: check.threshold for check in CHECKS if check.threshold}
