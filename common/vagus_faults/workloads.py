"""Remembers a node's list of containers and user services, which most reports leave out."""

from __future__ import annotations

from vagus_protocol.messages import Report, Workload
from vagus_protocol.workloads import WorkloadState


class WorkloadWatch:
    """`listed` holds the node's workloads, or None if the report with the current list was lost.

    `looped` names those that have been in a restart loop since the node's boot.
    """

    def __init__(self) -> None:
        self.listed: tuple[Workload, ...] | None = None
        self.looped: set[str] = set()
        self._version: tuple[str, int] | None = None
        self._boot_id = ""

    def observe(self, report: Report) -> None:
        if (workloads := report.workloads) is None:
            self.listed, self._version = (), None
        elif workloads.listed is not None or self._version != (report.session, workloads.revision):
            self.listed, self._version = workloads.listed, (report.session, workloads.revision)
        if report.boot_id != self._boot_id:
            self.looped, self._boot_id = set(), report.boot_id
        if self.looped and self.listed is not None:
            self.looped &= {each.name for each in self.listed}
        if workloads is not None:
            self.looped |= {each.name for each in workloads.broken if each.state == WorkloadState.RESTARTING}
