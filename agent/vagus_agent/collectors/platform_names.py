"""Reads the names of the machine's board and operating system, which the node's page shows."""

from __future__ import annotations

import platform
from pathlib import Path
from typing import Final

from vagus_runtime.system_files import read

_MAX_LENGTH: Final = 100
# What firmware says if the board's maker has not filled in a name.
_PLACEHOLDERS: Final = frozenset(
    {"to be filled by o.e.m.", "system manufacturer", "system product name", "default string", "not specified"}
)


def board_model(root: Path = Path("/")) -> str:
    """Return the board's name from the device tree, or else from a PC's firmware. Return "" if neither has one."""
    if model := _one_line(read(root / "sys/firmware/devicetree/base/model")):
        return model
    names = (_one_line(read(root / "sys/class/dmi/id" / file)) for file in ("sys_vendor", "product_name"))
    vendor, product = ("" if name.lower() in _PLACEHOLDERS else name for name in names)
    return product if product.startswith(vendor) else _one_line(f"{vendor} {product}")


def os_name() -> str:
    """Return `PRETTY_NAME` from os-release(5), or "" if the file is unreadable."""
    try:
        return _one_line(platform.freedesktop_os_release()["PRETTY_NAME"])
    except (OSError, ValueError):
        return ""


def _one_line(text: str | None) -> str:
    """Drop control characters, such as the zero byte that ends a string of the device tree, and limit the length."""
    return "".join(filter(str.isprintable, text or "")).strip()[:_MAX_LENGTH]
