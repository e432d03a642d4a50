"""Describes a node's drives and updates."""

from __future__ import annotations

from rich.console import Console

from vagus_controller.ctl.grid import TableColumn
from vagus_controller.ctl.prose import print_wrapped
from vagus_controller.ctl.tables import ABSENT, percent, table
from vagus_controller.models.upkeep_text import DRIVE_GAPS
from vagus_controller.models.views import NodeView
from vagus_protocol.messages import Drive, Upkeep


def _upkeep(node: NodeView) -> Upkeep:
    return (node.report.upkeep if node.report is not None and not node.stale else None) or Upkeep()


def updates_cell(node: NodeView) -> str:
    updates = _upkeep(node).updates
    if updates is None or updates.pending is None:
        return ABSENT
    return f"{updates.pending} ({updates.security} security)" if updates.security else str(updates.pending)


def reboot_cell(node: NodeView) -> str:
    updates = _upkeep(node).updates
    return "needed" if updates is not None and updates.reboot_s is not None else ""


def print_upkeep(console: Console, node: NodeView) -> None:
    if (updates := _upkeep(node).updates) is not None and (updates.pending or updates.reboot_s is not None):
        reboot = "" if updates.reboot_s is None else " An update needs a reboot."
        print_wrapped(console, f"Pending updates: {'unknown' if updates.gap else updates_cell(node)}.{reboot}")
    if drives := _upkeep(node).drives:
        console.print()
        titles = ("model", "temp", "wear", "written", "errors")
        columns = (TableColumn("disk"), *(TableColumn(title, 1) for title in titles), TableColumn("health", wraps=True))
        table(console, columns, map(_row, drives), "")


def _row(drive: Drive) -> tuple[str, ...]:
    errors = [each for each in (drive.bad_sectors, drive.media_errors) if each is not None]
    health = {True: "passed", False: "failed", None: ABSENT}[drive.is_healthy]
    return (
        *(drive.device, drive.model),
        ABSENT if drive.temperature_c is None else f"{drive.temperature_c:.0f} °C",
        percent(drive.life_used),
        ABSENT if drive.written_bytes is None else f"{drive.written_bytes / 1e12:.2f} TB",
        str(sum(errors)) if errors else ABSENT,
        DRIVE_GAPS.get(drive.gap, health),
    )
