"""What the workloads of a node use, now and over time."""

from __future__ import annotations

from vagus_controller.models.records import View


class WorkloadUsage(View, frozen=True, kw_only=True):
    """One container, service or pod. A figure is null if it is unknown, or if the workload did not run at that time.

    `kind` is "container", "pod", "service", "user service" or "session". It is "rest" for all that the node does not
    list, such as the kernel. `cpu` is in cores. `daily_written_bytes` is the rate of the 24 hours before that time.
    `daily_card_bytes` is its part on the SD card, and only known on a node that has other disks too.
    """

    name: str
    kind: str
    cpu: float | None = None
    memory_bytes: int | None = None
    written_bps: int | None = None
    daily_written_bytes: int | None = None
    daily_card_bytes: int | None = None


class NodeUsage(View, frozen=True, kw_only=True):
    """The means of a node's workloads from `since` to `until`, which are Unix timestamps. The busiest come first.

    `total` is the whole machine, or null if nothing was measured then. The daily rates come from `day_s` seconds.
    """

    node: str
    since: float
    until: float
    day_s: float = 0.0
    total: WorkloadUsage | None = None
    workloads: tuple[WorkloadUsage, ...] = ()


class UsageSeries(View, frozen=True, kw_only=True):
    name: str
    kind: str
    mean: list[float | None]


class UsageHistory(View, frozen=True, kw_only=True):
    """For each figure, the largest workloads of a period and then the rest of the machine.

    `at` holds the start of each slot as a Unix timestamp, and each slot is `step_s` long.
    """

    node: str
    step_s: int
    at: list[int]
    cpu: list[UsageSeries]
    memory_bytes: list[UsageSeries]
    written_bps: list[UsageSeries]
