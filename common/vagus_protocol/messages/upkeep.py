"""The parts of a report that change slowly: the health of the disks, and the pending updates."""

from __future__ import annotations

from enum import StrEnum
from typing import Annotated, Final

from msgspec import Meta

from vagus_protocol.messages.base import Count, Message, Number, Seconds, Text

MAX_DRIVES: Final = 16


class DriveGap(StrEnum):
    """Why a drive has no figures. Sent as text, because later releases may add more values."""

    PENDING = "pending"
    NO_HELPER = "no-helper"
    NO_SMARTCTL = "no-smartctl"
    # The drive has not been used since the agent started, and a query might wake it.
    IDLE = "idle"
    UNKNOWN_BRIDGE = "unknown-bridge"
    NO_DATA = "no-data"


class Drive(Message, frozen=True, kw_only=True):
    """What an NVMe, SATA or USB drive last said about itself. `gap` is a `DriveGap` if it has said nothing.

    `warnings` is NVMe's bit mask of critical warnings. `life_used` is 1 at the rated endurance, and can exceed it.
    """

    device: Text
    model: Text = ""
    gap: Text = ""
    # A hash of the serial number, because a reboot can swap the names of two drives.
    id: Text = ""
    is_healthy: bool | None = None
    warnings: Count = 0
    temperature_c: Number | None = None
    life_used: Number | None = None
    written_bytes: Count | None = None
    bad_sectors: Count | None = None
    media_errors: Count | None = None
    # The earlier value of each count, if it has risen within the last week of the drive's running time.
    bad_sectors_before: Count | None = None
    media_errors_before: Count | None = None


class Updates(Message, frozen=True, kw_only=True):
    """The packages that apt would upgrade. The times are Unix timestamps.

    `pending` is None if that is unknown. `security` is also None if the system has no separate archive for them.
    `lists_at` is the date of the newest package list. `pending_s` is for how long the agent has seen the oldest update,
    and `reboot_s` for how long the machine has needed a reboot. It is None if the machine needs none.
    """

    pending: Count | None = None
    security: Count | None = None
    lists_at: Count | None = None
    pending_s: Seconds | None = None
    reboot_s: Seconds | None = None
    # Why `pending` is unknown: "pending", "no-helper", "no-lists" or "error".
    gap: Text = ""


class Upkeep(Message, frozen=True, kw_only=True):
    drives: Annotated[tuple[Drive, ...], Meta(max_length=MAX_DRIVES)] = ()
    # None on a machine without apt.
    updates: Updates | None = None
