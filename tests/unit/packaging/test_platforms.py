"""Tests how a fleet gets a build for 32-bit ARM. Nothing is compiled here; the tier `arm64` does that."""

from __future__ import annotations

import hashlib
import json
import struct
import sys
from contextlib import nullcontext
from pathlib import Path

import pytest

import controller_host
import install_release
import userland
from install_release import NodePlatform, Refused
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
        line.download(str(tmp_path))
    with pytest.raises(Refused, match="--platform aarch64 --platform armv7l --compile-armv7l`"):
        install_release.Release(tmp_path).check_node(NodePlatform("armv7l", "3.11", (2, 36)))


@pytest.mark.parametrize(("runs_natively", "mode"), [(True, None), (False, "emulated")])
def test_arm_machine_emulates_only_what_it_cannot_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, runs_natively: bool, mode: str | None
) -> None:
    monkeypatch.setattr(userland, "this_node", lambda: NodePlatform("aarch64", "3.11", ()))
    monkeypatch.setattr(userland, "run_in", lambda *_: userland.run(["true" if runs_natively else "false"], "trying"))
    monkeypatch.setattr(userland, "emulated", lambda _: nullcontext("emulated"))
    with userland.runnable(tmp_path, "armhf") as chosen:
        assert chosen == mode


@pytest.mark.parametrize(("elf_class", "machine", "matches"), [(1, 40, True), (2, 183, False), (1, 3, False)])
def test_own_binfmt_rule_matches_only_32_bit_arm(tmp_path: Path, elf_class: int, machine: int, matches: bool) -> None:
    fields = userland.binfmt_rule("arm", "aarch64", tmp_path).split(":")
    magic, mask = (int.from_bytes(field.encode().decode("unicode_escape").encode("latin-1")) for field in fields[4:6])
    header = struct.pack("<4s3B9x2H", b"\x7fELF", elf_class, 1, 1, 3, machine)
    assert (int.from_bytes(header) & mask == magic) is matches


def test_machine_never_hands_its_own_programs_to_qemu(tmp_path: Path) -> None:
    with pytest.raises(Refused, match="another one"):
        userland.binfmt_rule("arm", "armv7l", tmp_path)


def test_qemu_without_the_suffix_is_used_only_if_it_is_static(tmp_path: Path) -> None:
    plain = tmp_path / "qemu-arm"
    plain.write_bytes(Path("/bin/sh").read_bytes())
    assert not userland.qemu_program("arm", tmp_path).exists()
    plain.write_bytes(Path("/sbin/ldconfig").read_bytes())
    assert userland.qemu_program("arm", tmp_path) == plain
