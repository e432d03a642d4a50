"""Tests reading the names of the board and the operating system."""

from __future__ import annotations

from pathlib import Path

import pytest

from vagus_agent.collectors.platform_names import board_model, os_name

TREE = "sys/firmware/devicetree/base/model"
VENDOR, PRODUCT = "sys/class/dmi/id/sys_vendor", "sys/class/dmi/id/product_name"


def write(root: Path, files: dict[str, bytes]) -> Path:
    for name, content in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(content)
    return root


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({TREE: b"Raspberry Pi 4 Model B Rev 1.4\0", VENDOR: b"U-Boot\n"}, "Raspberry Pi 4 Model B Rev 1.4"),
        ({VENDOR: b"Hetzner\n", PRODUCT: b"vServer\n"}, "Hetzner vServer"),
        ({VENDOR: b"HP\n", PRODUCT: b"HP EliteDesk 800\n"}, "HP EliteDesk 800"),
        ({VENDOR: b"ASRock\n", PRODUCT: b"To Be Filled By O.E.M.\n"}, "ASRock"),
        ({TREE: b"\xff" + b"x" * 5000}, "\ufffd" + "x" * 99),
        ({}, ""),
    ],
)
def test_board_model(tmp_path: Path, files: dict[str, bytes], expected: str) -> None:
    assert board_model(write(tmp_path, files)) == expected


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({"etc/os-release": b'NAME="Debian"\nPRETTY_NAME="Debian 12 (bookworm)"\n'}, "Debian 12 (bookworm)"),
        ({"usr/lib/os-release": b"PRETTY_NAME=Arch\n"}, "Arch"),
        ({"etc/os-release": b"PRETTY_NAME=Ann's Linux\n"}, "Ann's Linux"),
        ({}, ""),
    ],
)
def test_os_name(tmp_path: Path, files: dict[str, bytes], expected: str, monkeypatch: pytest.MonkeyPatch) -> None:
    root = write(tmp_path, files)
    monkeypatch.setattr("platform._os_release_candidates", (f"{root}/etc/os-release", f"{root}/usr/lib/os-release"))
    monkeypatch.setattr("platform._os_release_cache", None)
    assert os_name() == expected
