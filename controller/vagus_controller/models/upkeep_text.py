"""Why a drive has no figures, or a node no count of its updates. The page and `vagusctl` share these sentences."""

from __future__ import annotations

from typing import Final

from vagus_protocol.messages import DriveGap

_WATCH: Final = "run `sudo vagus-agent setup --watch-disks` on the node."
DRIVE_GAPS: Final[dict[str, str]] = {
    DriveGap.PENDING: "It has not been read yet.",
    DriveGap.NO_HELPER: f"Its health is not watched. To watch it, {_WATCH}",
    DriveGap.NO_SMARTCTL: f"smartctl is not installed. To install it, {_WATCH}",
    DriveGap.IDLE: "It may be asleep, so vagus reads it when it is next used.",
    DriveGap.UNKNOWN_BRIDGE: "It gives no health data, because smartctl does not know its USB bridge.",
    DriveGap.NO_DATA: "It gives no health data.",
}
UPDATE_GAPS: Final = {
    "pending": "The updates have not been counted yet.",
    "no-helper": "The updates are not counted. To count them, run `sudo vagus-agent setup` on the node.",
    "no-lists": "The updates are unknown, because apt has no package lists. `sudo apt-get update` fetches them.",
    "error": "The updates are unknown, because apt fails. `apt-get --simulate dist-upgrade` shows why.",
}
