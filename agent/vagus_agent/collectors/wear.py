"""Finds eMMC chips that are wearing out. SD cards do not report their wear."""

from __future__ import annotations

import glob
import re
from collections.abc import Callable, Iterator
from typing import Final

from vagus_protocol.messages import WornDisk

# `life_time` has one estimate for each kind of memory cell: 1 means up to 10 % used, 10 up to 100 %, and 11 more.
_LAST_TENTH, _EXCEEDED = 10, 11
# `pre_eol_info` is 1 while the chip has enough spare blocks. 2 is its warning, and 3 is urgent.
_FEW_SPARES: Final = (2, 3)
_BYTE: Final = re.compile(r"0x([0-9a-fA-F]{1,2})\b")


def worn_disks(sys: str, read: Callable[[str], str | None]) -> Iterator[WornDisk]:
    def values(file: str) -> list[int]:
        return [int(digits, 16) for digits in _BYTE.findall(read(file) or "")]

    for disk in sorted(glob.glob(f"{sys}/block/mmcblk*")):
        # The boot partitions of a chip are block devices too.
        if not (number := disk.rpartition("mmcblk")[2]).isdecimal():
            continue
        tenth = max((value for value in values(f"{disk}/device/life_time") if value <= _EXCEEDED), default=0)
        lacks_spares = any(value in _FEW_SPARES for value in values(f"{disk}/device/pre_eol_info"))
        if tenth >= _LAST_TENTH or lacks_spares:
            yield WornDisk(device=f"/dev/mmcblk{number}", life_used=max(tenth - 1, 0) / 10, lacks_spares=lacks_spares)
