"""Tests how a fleet gets a build for 32-bit ARM. Nothing is compiled here; the tier `arm64` does that."""

from __future__ import annotations

import hashlib
import json
import struct
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

import controller_host
import install_release
from compile_armv7l import require_armv6
from install_release import NodePlatform, Refused
from support.sources import REPOSITORY
from vagus_install import line
from vagus_install.machine import InstallError


@pytest.mark.parametrize(
    ("requested", "offered", "own", "built"),
    [
        ("", "", "aarch64", "aarch64 x86_64"),
        ("armv7l", "", "x86_64", "aarch64 armv7l x86_64"),
        ("x86_64", "", "x86_64", "x86_64"),
        ("armv7l", "aarch64 x86_64", "x86_64", "aarch64 armv7l x86_64"),
        ("aarch64", "armv7l x86_64", "x86_64", "aarch64 armv7l x86_64"),
        ("", "x86_64", "x86_64", "x86_64"),
    ],
)
def test_naming_a_platform_never_drops_an_offered_one(
    tmp_path: Path, requested: str, offered: str, own: str, built: str
) -> None:
    (tmp_path / "locks").mkdir()
    for name in offered.split():
        (tmp_path / f"locks/{name}-cp311.txt").touch()
    assert controller_host.platforms(requested.split(), tmp_path, own) == built.split()


def test_join_line_prints_the_command_that_adds_its_platform(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    files = {
        "install-release": Path(install_release.__file__).read_bytes() + b"platform_of = lambda *_: 'armv7l'\n",
        "release.json": json.dumps({"version": "1", "targets": {"aarch64-cp311": {}}}).encode(),
        "locks/aarch64-cp311.txt": b"",
    }
    sums = "".join(f"{hashlib.sha256(content).hexdigest()}  {name}\n" for name, content in files.items()).encode()
    monkeypatch.setitem(line.PARAMETERS, "digest", hashlib.sha256(sums).hexdigest())
    monkeypatch.setattr(line, "request", lambda path: files.get(path.removeprefix("release/"), sums))
    # The join line changes both.
    monkeypatch.setitem(sys.modules, "install_release", install_release)
    monkeypatch.setattr(sys, "dont_write_bytecode", sys.dont_write_bytecode)
    with pytest.raises(InstallError, match="\n  sudo scripts/set-up-controller --platform armv7l\n"):
        line.download(str(tmp_path), ["agent"])
    with pytest.raises(Refused, match="--platform aarch64 --platform armv7l`"):
        install_release.Release(tmp_path).check_node(NodePlatform("armv7l", "3.11", (2, 36)))


@pytest.fixture
def pi_zero(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(install_release, "is_armv6", lambda: True)


@pytest.mark.usefixtures("pi_zero")
@pytest.mark.parametrize("parts", ["agent,etcd", "controller"])
def test_armv6_refuses_the_parts_that_it_cannot_run(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], parts: str
) -> None:
    assert install_release.main(["--root", str(tmp_path / "opt"), "--list", "--parts", parts]) == 1
    assert "need ARMv7 or newer. Install only the agent here, with --parts agent" in capsys.readouterr().err


@pytest.mark.usefixtures("pi_zero")
def test_card_from_a_newer_pi_upgrades_only_the_agent(tmp_path: Path) -> None:
    (tmp_path / "parts").write_text("agent etcd")
    assert install_release.Tree(tmp_path).parts("2.0", []) == ["agent"]


def test_controller_setup_refuses_armv6_before_it_changes_anything(tmp_path: Path) -> None:
    (tmp_path / "uname").write_text("#!/bin/sh\necho armv6l\n")
    (tmp_path / "uname").chmod(0o755)
    # Without other programs, the script cannot change this machine even if it goes on.
    (tmp_path / "dirname").symlink_to("/usr/bin/dirname")
    command = ["/bin/bash", REPOSITORY / "scripts/set-up-controller"]
    result = subprocess.run(command, env={"PATH": str(tmp_path)}, capture_output=True, text=True, check=False)
    assert result.returncode == 1
    assert "can be a node, but not the controller" in result.stderr


def arm_wheel(path: Path, attributes: dict[int, int]) -> Path:
    """Write a wheel whose extension is an ELF file with nothing but these build attributes."""
    section = b"A\0\0\0\0aeabi\0\1\0\0\0\0\5cpu\0" + b"".join(map(bytes, attributes.items()))
    header = struct.pack("<32sI10xHH2x", b"\x7fELF\1\1", 52, 40, 1)
    with zipfile.ZipFile(path, "w") as wheel:
        wheel.writestr("a/_core.so", header + struct.pack("<4xI8xII16x", 0x70000003, 92, len(section)) + section)
    return path


@pytest.mark.parametrize(
    ("changed", "tag"),
    [({6: 10}, "CPU_arch"), ({9: 2}, "THUMB_ISA_use"), ({10: 4}, "FP_arch"), ({12: 1}, "SIMD"), ({28: 0}, "VFP_args")],
)
def test_build_refuses_code_that_a_pi_zero_cannot_run(tmp_path: Path, changed: dict[int, int], tag: str) -> None:
    path, pi_zero = tmp_path / "a-1-cp311-cp311-linux_armv6l.linux_armv7l.whl", {6: 7, 9: 1, 10: 2, 28: 1}
    require_armv6([arm_wheel(path, pi_zero)])
    with pytest.raises(Refused, match=f"a/_core.so .* cannot run on ARMv6: .*{tag}"):
        require_armv6([arm_wheel(path, pi_zero | changed)])


def test_build_refuses_an_agent_wheel_that_pip_would_not_install_on_armv6(tmp_path: Path) -> None:
    with pytest.raises(Refused, match="the agent must run on ARMv6"):
        require_armv6([tmp_path / "a-1-cp311-abi3-manylinux2014_armv7l.whl"])
