"""Tests which installed kernels call for a reboot."""

from __future__ import annotations

import os

import pytest

from vagus_agent.upkeep.reboot import needed_since


@pytest.mark.parametrize(
    ("running", "installed", "is_needed"),
    [
        ("6.12.47+rpt-rpi-v8", "6.12.62+rpt-rpi-v8", True),
        ("6.6.74+rpt-rpi-2712", "6.12.20+rpt-rpi-2712", True),
        ("6.1.0-rpi7-rpi-v8", "6.1.0-rpi8-rpi-v8", True),
        ("6.1.0-rpi8-rpi-2712", "6.6.20+rpt-rpi-2712", True),
        ("6.12.47+rpt-rpi-v8", "6.12.62+rpt-rpi-2712", False),
        ("6.12.47+rpt-rpi-v7", "6.12.62+rpt-rpi-v7l", False),
        ("6.12.47+rpt-rpi-v8", "6.12.34+rpt-rpi-v8", False),
        # rpi-update has installed the running kernel, which the packaged one does not replace.
        ("6.12.50-v8+", "6.12.62+rpt-rpi-v8", False),
        ("6.1.0-9-amd64", "6.1.0-40-amd64", True),
        # Debian has replaced the running kernel under the same name.
        ("6.1.0-40-amd64", "6.1.0-40-amd64", True),
        ("6.1.0-40-arm64", "6.12.43+deb13-arm64", True),
        ("6.12.74+deb13-amd64", "6.12.74+deb13+1-amd64", True),
        ("6.12.43+deb13-amd64", "6.12.48+deb13-cloud-amd64", False),
        ("6.8.0-99-generic", "6.8.0-100-generic", True),
        ("6.8.0-1031-raspi", "6.14.0-1005-raspi", True),
        ("6.14.0-29-generic", "6.8.0-100-generic", False),
    ],
)
def test_kernel_counts_if_it_is_the_same_flavour_not_older_and_installed_since_the_boot(
    tmp_path, running, installed, is_needed
):
    (tmp_path / "boot").mkdir()
    (kernel := tmp_path / f"boot/vmlinuz-{installed}").touch()
    # dpkg gives a file the time at which its package was built.
    os.utime(kernel, (0, 0))
    installed_at = kernel.stat().st_ctime
    assert needed_since(str(tmp_path), running, installed_at - 60) == (installed_at if is_needed else None)
    assert needed_since(str(tmp_path), running, installed_at + 60) is None


def test_flag_file_counts_without_a_new_kernel(tmp_path):
    (tmp_path / "run").mkdir()
    (flag := tmp_path / "run/reboot-required").touch()
    assert needed_since(str(tmp_path), "6.8.0-99-generic", 0.0) == flag.stat().st_mtime
