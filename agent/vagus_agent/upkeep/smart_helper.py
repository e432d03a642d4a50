"""The program of vagus-disks@.service. It reads one line, such as "sda", and prints what smartctl says about it.

The options are fixed and only read. The helper never names a device type: smartctl knows USB bridges by their IDs, and
the commands of another type can hang one. It imports as little as possible, because it starts for every query.
"""

from __future__ import annotations

import hashlib
import json
import re
import subprocess
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

_SMARTCTL = "/usr/sbin/smartctl"
_TIMEOUT_S = 60.0
# The exit status for a sleeping drive. Any other status is a bit mask, which is often not 0 for a good drive.
_ASLEEP = 3
_NVME_UNIT_BYTES = 512_000
# Vendors use the same attribute number for different things, so only smartctl's name for it counts. Some of their SSDs
# count sectors that are pending only for a moment, under another name.
_BAD_SECTORS = ("Reallocated_Sector_Ct", "Reallocate_NAND_Blk_Cnt", "Retired_Block_Count", "Current_Pending_Sector")
# The normalised value of these attributes counts down from 100.
_LIFE_LEFT = (
    *((202, "Percent_Lifetime_Remain"), (231, "SSD_Life_Left")),
    *((233, "Media_Wearout_Indicator"), (177, "Wear_Leveling_Count")),
)
_WRITTEN_UNITS = {"Total_LBAs_Written": 512, "Host_Writes_32MiB": 32 << 20, "Host_Writes_GiB": 1 << 30}
_WRITTEN_UNITS |= {"Lifetime_Writes_GiB": 1 << 30, "Total_Writes_GiB": 1 << 30}


def _count(attribute: dict[str, Any]) -> int:
    """Return the first number of a raw value as smartctl prints it. Its other bytes can hold other counters."""
    match = re.match(r"\d+", attribute["raw"]["string"])
    return int(match[0]) if match else 0


def _percent_left(attribute: dict[str, Any]) -> int:
    """Some Kingston SSDs have the life left in the raw value of attribute 231, and count the normalised one up."""
    raw = _count(attribute) if attribute["id"] == 231 else 0
    return max(int(attribute["value"]), raw if raw <= 100 else 0)


def _ata_figures(output: dict[str, Any]) -> dict[str, Any]:
    table = {each["name"]: each for each in output.get("ata_smart_attributes", {}).get("table", ())}
    bad = [_count(table[name]) for name in _BAD_SECTORS if name in table]
    figures: dict[str, Any] = {"bad_sectors": sum(bad) if bad else output.get("scsi_grown_defect_list")}
    if "Reported_Uncorrect" in table:
        figures["media_errors"] = _count(table["Reported_Uncorrect"])
    # For an unknown model, smartctl's names of the vendor's own attributes are guesses.
    if output.get("in_smartctl_database"):
        left = [_percent_left(table[name]) for number, name in _LIFE_LEFT if table.get(name, {}).get("id") == number]
        written = [_count(table[name]) * unit for name, unit in _WRITTEN_UNITS.items() if name in table]
        figures["life_used"] = max(100 - left[0], 0) / 100 if left and not output.get("rotation_rate") else None
        figures["written_bytes"] = written[0] if written else None
    return figures


def read_drive(output: dict[str, Any]) -> dict[str, Any]:
    """Return the fields of a `drives.DriveAnswer`, given the output of `smartctl --json`."""
    model = str(output.get("model_name") or output.get("scsi_model_name") or "")[:80]
    if log := output.get("nvme_smart_health_information_log"):
        figures = {"warnings": log["critical_warning"], "media_errors": min(log["media_errors"], 2**62)}
        figures["life_used"] = log["percentage_used"] / 100
        figures["written_bytes"] = min(log["data_units_written"] * _NVME_UNIT_BYTES, 2**62)
    else:
        figures = _ata_figures(output)
    figures["temperature_c"] = output.get("temperature", {}).get("current") or None
    # smartctl also calls a device healthy that has no SMART at all.
    has_smart = output.get("smart_support", {}).get("available", True)
    figures["is_healthy"] = output.get("smart_status", {}).get("passed") if has_smart else None
    if all(value is None for value in figures.values()):
        is_unknown = any("USB bridge" in each["string"] for each in output["smartctl"].get("messages", ()))
        return {"model": model, "gap": "unknown-bridge" if is_unknown else "no-data"}
    identity = hashlib.sha256(f"{model} {output.get('serial_number')}".encode()).hexdigest()[:8]
    return {"model": model, "id": identity, "hours": output.get("power_on_time", {}).get("hours"), **figures}


def answer(device: str) -> dict[str, Any]:
    command = [_SMARTCTL, "--json=c", f"--nocheck=standby,{_ASLEEP}", "--info", "--health", "--attributes", device]
    try:
        result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=_TIMEOUT_S, check=False)
        return {"gap": "idle"} if result.returncode == _ASLEEP else read_drive(json.loads(result.stdout))
    except FileNotFoundError:
        return {"gap": "no-smartctl"}
    except (OSError, subprocess.TimeoutExpired, ValueError, LookupError, TypeError, AttributeError) as error:
        sys.stderr.write(f"cannot query {device}: {type(error).__name__}: {error}\n")
        return {"gap": "no-data"}


def main() -> None:
    request = re.fullmatch(rb"(sd[a-z]{1,2}|nvme[0-9]{1,3}n[0-9]{1,3})\n", sys.stdin.buffer.readline(32))
    if request is None:
        sys.exit('expected the name of a drive, such as "sda" or "nvme0n1"')
    sys.stdout.write(json.dumps(answer(f"/dev/{request[1].decode()}")) + "\n")


if __name__ == "__main__":
    main()
