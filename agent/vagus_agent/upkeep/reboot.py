"""Finds out whether an update waits for a reboot. reboot.yml runs this module, which then prints "yes" or "no"."""

from __future__ import annotations

import glob
import os
import re
import sys
import time
from contextlib import suppress
from typing import Final

# The parts of a kernel's release that change from one version to the next, as in "6.12.47+rpt-rpi-v8".
_VERSION: Final = re.compile(r"(^|[-+])(\d[\d.~]*|deb[\d.]+|rpt\d*|rpi\d+|bpo)(?=[-+]|$)")


def _version(release: str) -> list[int]:
    """Leave out the numbers in the flavour, such as "amd64"."""
    return [int(number) for _, part in _VERSION.findall(release) for number in re.findall(r"\d+", part)]


def needed_since(root: str, release: str, booted_at: float) -> float | None:
    """Return the Unix time since which the machine has needed a reboot, or None. `release` is the running kernel.

    Raspberry Pi OS may not write /run/reboot-required, so a kernel counts too if it was installed since the boot. One
    that was there before has not been booted for a reason, which another reboot would not change.
    """
    times = []
    with suppress(OSError):
        times.append(os.stat(f"{root}/run/reboot-required").st_mtime)
    for file in glob.glob(f"{root}/boot/vmlinuz-*"):
        other = file.rpartition("/vmlinuz-")[2]
        if _VERSION.sub("", other) == _VERSION.sub("", release) and _version(other) >= _version(release):
            with suppress(OSError):
                times += [changed_at] if (changed_at := os.stat(file).st_ctime) > booted_at else []
    return min(times, default=None)


def needed_here(root: str = "") -> float | None:
    return needed_since(root, os.uname().release, time.time() - time.clock_gettime(time.CLOCK_BOOTTIME))


if __name__ == "__main__":
    sys.stdout.write("no\n" if needed_here() is None else "yes\n")
