"""Remembers a node's list of containers and user services, which most reports leave out."""

from __future__ import annotations

from vagus_protocol.messages import Report, Workload


class WorkloadWatch:
    """`listed` holds the node's workloads, or None if the report with the current list was lost."""

    def __init__(self) -> None:
        self.listed: tuple[Workload, ...] | None = None
        self._version: tuple[str, int] | None = None

    def observe(self, report: Report) -> None:
        if (workloads := report.workloads) is None:
            self.listed, self._version = (), None
        elif workloads.listed is not None or self._version != (report.session, workloads.revision):
            self.listed, self._version = workloads.listed, (report.session, workloads.revision)
