"""The table of every fault that vagus looks for on a machine. `spec.py` explains the columns.

To add a fault, add a row to the module for its subject; see common-changes.md. The events, the incident, the
notifications, the page, the metric, the doctor and the rule that ignores it need no further code.
"""

from __future__ import annotations

from typing import Any, Final

from vagus_faults.spec import FaultSpec
from vagus_faults.specs import (
    blind_spots,
    cluster,
    hardware,
    jobs,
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
    upkeep,
    workloads,
)

# A node's faults of the same severity are listed in this order, so causes come before their effects.
# The worst stage of a fault must come first, because the doctor shows only that one.
SPECS: Final[tuple[FaultSpec[Any], ...]] = (
    *space.SPECS,
    *mounts.SPECS,
    *redundancy.SPECS,
    *upkeep.SPECS,
    *memory.SPECS,
    *hardware.SPECS,
    *tailscale.SPECS,
    *network.SPECS,
    *services.SPECS,
    *jobs.SPECS,
    *cluster.SPECS,
    *system.SPECS,
    *release.SPECS,
    *workloads.SPECS,
    *blind_spots.SPECS,
    *unwatched_cluster.SPECS,
    *kubernetes_services.SPECS,
    *service_checks.SPECS,
)
# The first row of each code.
BY_CODE: Final = {spec.code: spec for spec in reversed(SPECS)}
GROUPED_CODES: Final = {spec.code for spec in SPECS if spec.comes_in_groups}
# The key of the owner's threshold that applies to all stages of a fault.
THRESHOLDS: Final = {spec.family: spec.threshold for spec in SPECS if spec.threshold}
