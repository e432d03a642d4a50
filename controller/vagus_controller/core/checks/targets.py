"""Removes the tokens that an agent of release 0.9 reports in the targets of its own checks."""

from __future__ import annotations

from msgspec.structs import replace

from vagus_protocol.checks import without_secrets
from vagus_protocol.messages import Report


def hide_targets(report: Report) -> Report:
    """Return the report as viewers may see it."""
    if all(each.target == without_secrets(each.target) for each in report.services):
        return report
    services = tuple(replace(each, target=without_secrets(each.target)) for each in report.services)
    return replace(report, services=services)
