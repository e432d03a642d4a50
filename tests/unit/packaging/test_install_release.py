"""Tests `install-release` without building virtual environments.

Covers the files that it reads and refuses, and the state of the release symlinks after an interruption at any step.
"""

from __future__ import annotations

import ast
import hashlib
import json
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest

import install_release
from install_release import (
    Installer,
    NodePlatform,
    Refused,
    Release,
    Tree,
    main,
    platform_of,
    read_lock,
    read_sums,
    versions_to_keep,
)
from vagus_protocol.upgrades import OLDEST_COMMIT, OLDEST_RELEASE

SHA = "ab" * 32


@pytest.fixture(autouse=True)
def _releases_start(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make every release pass its start-up check; tests/contract uses real releases."""
    monkeypatch.setattr(install_release, "startup_error", lambda *_: "")


def test_installer_has_no_syntax_that_an_old_python_cannot_parse() -> None:
    source = Path(install_release.__file__).read_text()
    ast.parse(source, feature_version=(3, 7))


def test_old_python_is_refused_with_the_required_version(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(install_release.sys, "version_info", (3, 9, 2))
    assert main(["--list", "--root", "/nowhere"]) == 1
    assert "vagus needs 3.11 or newer" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("machine", "bits", "platform"),
    [
        ("x86_64", 64, "x86_64"),
        ("aarch64", 64, "aarch64"),
        ("armv7l", 32, "armv7l"),
        ("armv6l", 32, "armv7l"),
        # 32-bit Raspberry Pi OS boots a 64-bit kernel by default.
        ("aarch64", 32, "armv7l"),
        ("armv8l", 32, "armv7l"),
    ],
)
def test_platform_is_chosen_by_userland_rather_than_kernel(machine: str, bits: int, platform: str) -> None:
    assert platform_of(machine, bits) == platform


@pytest.mark.parametrize(("machine", "bits"), [("armv5tel", 32), ("x86_64", 32), ("i686", 32), ("riscv64", 64)])
def test_unsupported_cpu_architectures_are_refused(machine: str, bits: int) -> None:
    with pytest.raises(Refused, match="armv7l and armv6l"):
        platform_of(machine, bits)


@pytest.mark.parametrize("line", ["", "x", f"{SHA} one-space", f"{SHA}  /etc/passwd", f"{SHA}  a/../../b"])
def test_malformed_checksum_file_is_refused_with_line_number(line: str) -> None:
    with pytest.raises(Refused, match="line 2"):
        read_sums(f"{SHA}  wheels/a.whl\n{line}\n")


def test_lock_file_line_is_parsed_into_all_its_fields() -> None:
    text = f"# a comment\nmsgspec==0.20.0 --hash=sha256:{SHA}  # agent etcd: msgspec.whl\n"
    (requirement,) = read_lock(text, "lock")
    assert (requirement.name, requirement.version, requirement.sha256, requirement.parts) == (
        "msgspec",
        "0.20.0",
        SHA,
        ("agent", "etcd"),
    )
    assert requirement.line == f"msgspec==0.20.0 --hash=sha256:{SHA}"


@pytest.mark.parametrize(
    "line",
    [
        "msgspec==0.20.0",
        f"msgspec>=0.20.0 --hash=sha256:{SHA}  # agent: a.whl",
        f"msgspec==0.20.0 --hash=sha256:{SHA}",
        f"--pre msgspec==0.20.0 --hash=sha256:{SHA}  # agent: a.whl",
    ],
)
def test_malformed_lock_file_is_refused_with_line_number(line: str) -> None:
    with pytest.raises(Refused, match="lock line 1"):
        read_lock(line + "\n", "lock")


@pytest.mark.parametrize(
    ("needed", "keep", "expected"),
    [
        (("3", "2"), 3, {"3", "2", "4"}),
        (("3", "2"), 1, {"3", "2"}),
        # After a rollback, `current` and `previous` point to the same release.
        (("1", "1"), 2, {"1", "4"}),
        ((None, None), 2, {"4", "3"}),
        (("4", None), 9, {"1", "2", "3", "4"}),
    ],
)
def test_pruning_keeps_the_newest_releases_and_the_active_and_previous_ones(
    needed: tuple[str | None, ...], keep: int, expected: set[str]
) -> None:
    assert set(versions_to_keep({"1": 1, "2": 2, "3": 3, "4": 4}, needed, keep)) == expected


def test_only_files_with_the_same_name_content_and_mode_are_linked(tmp_path: Path) -> None:
    def create(name: str, text: str = "same", mode: int = 0o644) -> Path:
        (tmp_path / name).parent.mkdir()
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(mode)
        return tmp_path / name

    originals = [create("a/file"), create("b/file")]
    inodes = [file.stat().st_ino for file in originals]
    files = [create("c/file"), create("d/file", "else"), create("e/file", mode=0o755), create("f/file", "else")]

    install_release.link_identical(files, originals)

    assert [file.stat().st_ino for file in originals] == inodes
    assert [file.stat().st_nlink for file in files] == [2, 2, 1, 2]
    assert [file.read_text() for file in files] == ["same", "else", "same", "else"]


# --- Release directories ---------------------------------------------------------------------------------------------


def make_release(folder: Path, version: str = "1.0", *, target: str = "", glibc: tuple[int, int] = (2, 5)) -> Path:
    """Create a release directory with dummy wheels, which is enough because these tests never install them."""
    target = target or install_release.this_node().target
    content = {"wheels/any/vagus.whl": f"vagus {version}".encode(), "wheels/any/pip.whl": b"pip"}
    sums = {name: hashlib.sha256(data).hexdigest() for name, data in content.items()}
    content[f"locks/{target}.txt"] = (
        f"vagus=={version} --hash=sha256:{sums['wheels/any/vagus.whl']}  # agent etcd controller oidc: vagus.whl\n"
        f"pip==25.0 --hash=sha256:{sums['wheels/any/pip.whl']}  # pip: pip.whl\n"
    ).encode()
    content["release.json"] = json.dumps({"version": version, "targets": {target: {"glibc": glibc}}}).encode()
    for name, data in content.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(data)
    write_checksums(folder, content)
    return folder


def write_checksums(folder: Path, content: dict[str, bytes]) -> None:
    lines = (f"{hashlib.sha256(data).hexdigest()}  {name}\n" for name, data in content.items())
    (folder / "SHA256SUMS").write_text("".join(lines))


def run_refused(capsys: pytest.CaptureFixture[str], *arguments: object) -> str:
    """Run the installer, assert that it fails with a plain error on stderr only, and return that error."""
    assert main([str(argument) for argument in arguments]) == 1
    captured = capsys.readouterr()
    assert captured.out == ""
    assert captured.err.startswith("install-release: ")
    assert "Traceback" not in captured.err
    return captured.err


def run_json(capsys: pytest.CaptureFixture[str], *arguments: object) -> dict[str, Any]:
    assert main([str(argument) for argument in arguments]) == 0
    (line,) = capsys.readouterr().out.splitlines()
    result: dict[str, Any] = json.loads(line)
    return result


TARGET = install_release.this_node().target


@pytest.mark.parametrize("name", ["wheels/any/vagus.whl", "wheels/any/pip.whl", f"locks/{TARGET}.txt", "release.json"])
def test_tampered_release_file_is_named_before_anything_is_installed(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], name: str
) -> None:
    release = make_release(tmp_path / "release")
    with (release / name).open("ab") as file:
        file.write(b" ")
    error = run_refused(capsys, "--release", release, "--root", tmp_path / "root")
    assert name in error
    assert "tampered" in error
    assert not (tmp_path / "root/releases").exists()


@pytest.mark.parametrize("name", ["wheels/any/vagus.whl", f"locks/{TARGET}.txt", "release.json", "SHA256SUMS"])
def test_missing_release_file_is_named_in_the_error(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], name: str
) -> None:
    release = make_release(tmp_path / "release")
    (release / name).unlink()
    assert name in run_refused(capsys, "--release", release, "--root", tmp_path / "root")
    assert not (tmp_path / "root/releases").exists()


def test_lock_file_requiring_an_unlisted_wheel_is_refused(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    release = make_release(tmp_path / "release")
    lock = release / f"locks/{TARGET}.txt"
    lock.write_text(lock.read_text().replace(hashlib.sha256(b"vagus 1.0").hexdigest(), SHA))
    write_checksums(release, {str(path.relative_to(release)): path.read_bytes() for path in release.rglob("*.*")})
    assert "vagus 1.0, which SHA256SUMS does not list" in run_refused(
        capsys, "--release", release, "--root", tmp_path / "root"
    )


def test_release_is_refused_if_its_checksum_file_does_not_match_the_given_digest(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    release = make_release(tmp_path / "release")
    digest = hashlib.sha256((release / "SHA256SUMS").read_bytes()).hexdigest()
    arguments = ("--release", release, "--root", tmp_path / "root", "--check", "--digest")
    assert run_json(capsys, *arguments, digest)["changed"] is True
    (release / "wheels/any/vagus.whl").write_bytes(b"evil")
    write_checksums(release, {str(path.relative_to(release)): path.read_bytes() for path in release.rglob("*.*")})
    assert "--digest" in run_refused(capsys, *arguments, digest)


def test_release_for_another_platform_is_refused_with_build_hint(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    release = make_release(tmp_path / "release", target="s390x-cp399")
    error = run_refused(capsys, "--release", release, "--root", tmp_path / "root")
    assert "has wheels for s390x-cp399" in error
    assert "scripts/build-release --platform" in error


@pytest.mark.parametrize(("glibc", "expected"), [((2, 31), "has 2.31"), ((), "such as musl")])
def test_host_with_old_glibc_or_musl_is_refused(tmp_path: Path, glibc: tuple[int, ...], expected: str) -> None:
    node = install_release.this_node()
    release = Release(make_release(tmp_path, glibc=(2, 34)))
    with pytest.raises(Refused, match=r"glibc 2.34 or newer.*" + expected):
        release.check_node(NodePlatform(node.platform, node.python, glibc))


def test_release_version_containing_a_path_is_refused(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    release = make_release(tmp_path / "release", "1.0/../../etc")
    assert "not a valid version" in run_refused(capsys, "--release", release, "--root", tmp_path / "root")


def test_check_option_reports_the_result_without_installing(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    release = make_release(tmp_path / "release")
    result = run_json(capsys, "--release", release, "--activate", "--check", "--root", tmp_path / "root")
    assert result == {"changed": True, "version": "1.0", "active": "1.0", "previous": None}
    assert not (tmp_path / "root").exists()


@pytest.mark.parametrize(
    "arguments",
    [
        [],
        ["--activate"],
        ["--keep", "0"],
        ["--release", "x", "--rollback"],
        ["--rollback", "--activate", "1.0"],
        ["--remove", "../x"],
        ["--activate", "../x"],
        ["--release", "x", "--parts", "agent,brain"],
        ["--upgrade"],
        ["--release", "x", "--restart"],
    ],
    ids=" ".join,
)
def test_invalid_command_line_prints_usage_and_exits_with_2(
    arguments: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as exit_info:
        main(arguments)
    assert exit_info.value.code == 2
    assert "usage:" in capsys.readouterr().err


# --- Release symlinks ------------------------------------------------------------------------------------------------


def make_tree(root: Path, *versions: str) -> Tree:
    """Return an installation directory in which the given versions were completely installed, in that order."""
    tree = Tree(root)
    for version in versions:
        tree.path(version).mkdir(parents=True)
        tree.write_record(version, install_release.this_node(), ["agent"], {})
    return tree


def links(root: Path) -> tuple[str | None, str | None]:
    tree = Tree(root)
    return tree.active, tree.previous


def test_activate_and_rollback_update_current_and_previous_symlinks(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    make_tree(tmp_path, "1.0", "2.0", "3.0")
    root_option = ("--root", tmp_path)
    assert "no previous release" in run_refused(capsys, "--rollback", *root_option)
    assert run_json(capsys, "--activate", "1.0", *root_option)["previous"] is None
    assert run_json(capsys, "--activate", "2.0", *root_option) == {
        "changed": True,
        "version": "2.0",
        "active": "2.0",
        "previous": "1.0",
    }
    assert run_json(capsys, "--activate", "2.0", *root_option)["changed"] is False
    assert links(tmp_path) == ("2.0", "1.0")
    assert (tmp_path / "current").resolve() == tmp_path / "releases/2.0"
    assert run_json(capsys, "--rollback", *root_option)["active"] == "1.0"
    # A second rollback changes nothing; it does not return to the newer release.
    assert run_json(capsys, "--rollback", *root_option) == {
        "changed": False,
        "version": "1.0",
        "active": "1.0",
        "previous": "1.0",
    }
    assert run_json(capsys, "--activate", "3.0", *root_option)["previous"] == "1.0"


def test_incomplete_release_cannot_be_activated(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    tree = make_tree(tmp_path, "1.0")
    tree.activate("1.0")
    tree.path("2.0").mkdir()
    assert "incomplete" in run_refused(capsys, "--activate", "2.0", "--root", tmp_path)
    assert "not installed" in run_refused(capsys, "--activate", "3.0", "--root", tmp_path)
    assert links(tmp_path) == ("1.0", None)
    listed = run_json(capsys, "--list", "--root", tmp_path)
    assert [(release["version"], release["whole"]) for release in listed["releases"]] == [("1.0", True), ("2.0", False)]


def test_release_that_fails_to_start_cannot_be_activated(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    make_tree(tmp_path, "1.0")
    monkeypatch.setattr(install_release, "startup_error", lambda *_: "no Python any more")
    assert "no Python any more" in run_refused(capsys, "--activate", "1.0", "--root", tmp_path)


@pytest.mark.parametrize("content", ["", "{", "[]", "{}", '{"wheels": {}, "serial": "1"}'])
def test_damaged_release_record_is_treated_as_missing(tmp_path: Path, content: str) -> None:
    tree = make_tree(tmp_path, "1.0")
    (tree.path("1.0") / install_release.RECORD).write_text(content)
    assert tree.record("1.0") is None


def test_remove_deletes_inactive_release_and_refuses_the_active_one(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    tree = make_tree(tmp_path, "1.0", "2.0")
    tree.activate("1.0")
    tree.activate("2.0")
    assert "switch to another" in run_refused(capsys, "--remove", "2.0", "--root", tmp_path)
    assert run_json(capsys, "--remove", "1.0", "--root", tmp_path) == {
        "changed": True,
        "version": "1.0",
        "active": "2.0",
        "previous": None,
    }
    assert not (tmp_path / "previous").is_symlink()
    assert run_json(capsys, "--remove", "1.0", "--root", tmp_path)["changed"] is False


def test_keep_option_removes_incomplete_and_oldest_releases(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    tree = make_tree(tmp_path, "9.0", "1.0", "2.0", "3.0")
    tree.activate("9.0")
    tree.activate("1.0")
    tree.path("4.0").mkdir()
    assert run_json(capsys, "--keep", "3", "--root", tmp_path, "--check")["changed"] is True
    assert len(tree.present()) == 5
    assert run_json(capsys, "--keep", "3", "--root", tmp_path)["changed"] is True
    assert tree.present() == ["1.0", "3.0", "9.0"]
    assert run_json(capsys, "--keep", "3", "--root", tmp_path)["changed"] is False


def test_activation_is_refused_if_current_is_not_a_symlink(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    make_tree(tmp_path, "1.0")
    (tmp_path / "current").mkdir()
    assert "is not a symlink" in run_refused(capsys, "--activate", "1.0", "--root", tmp_path)


def test_second_concurrent_installer_run_is_refused(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    make_tree(tmp_path, "1.0")
    with install_release._locked(tmp_path, read_only=False):
        assert "another install-release" in run_refused(capsys, "--activate", "1.0", "--root", tmp_path)


# --- The oldest supported release ------------------------------------------------------------------------------------


def test_installer_and_controller_name_the_same_oldest_release() -> None:
    assert (install_release.OLDEST_RELEASE, install_release.OLDEST_COMMIT) == (OLDEST_RELEASE, OLDEST_COMMIT)


def test_upgrade_from_a_release_that_is_too_old_changes_nothing(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    root, release = tmp_path / "opt", make_release(tmp_path / "release", "0.11.1")
    make_tree(root, "0.9.0+g91a2b3c", "0.11.0").activate("0.9.0+g91a2b3c")
    before = sorted(root.rglob("*"))
    for options in (["--release", release], ["--release", release, "--missing"], ["--activate", "0.11.0"]):
        assert f"commit {OLDEST_COMMIT}" in run_refused(capsys, *options, "--root", root)
    assert (sorted(root.rglob("*")), Tree(root).active) == (before, "0.9.0+g91a2b3c")


def test_switch_to_a_release_that_is_too_old_is_refused(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    tree = make_tree(tmp_path, "0.9.0", "0.10.0", "0.11.0")
    tree.activate("0.9.0")
    tree.activate("0.10.0")
    for options in (["--rollback"], ["--activate", "0.9.0"]):
        assert "oldest supported release" in run_refused(capsys, *options, "--root", tmp_path)
    assert run_json(capsys, "--activate", "0.11.0", "--root", tmp_path)["active"] == "0.11.0"
    assert run_json(capsys, "--rollback", "--root", tmp_path)["active"] == "0.10.0"


# --- Settings and systemd units --------------------------------------------------------------------------------------


class UpgradedNode:
    """A node that was upgraded from release 1.0 to 2.0. Release 1.0 rejects "colour"."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.root = folder / "opt"
        self.settings, self.unit = folder / "etc/agent.toml", folder / "systemd/vagus-agent.service"
        places = {
            "DEFAULT_ROOT": self.root,
            "SETTINGS": folder / "etc",
            "UNITS": folder / "systemd",
            "BIN_DIR": folder / "bin",
        }
        for name, value in places.items():
            monkeypatch.setattr(install_release, name, str(value))
        tree = make_tree(self.root, "1.0", "2.0")
        for version, forbidden in (("1.0", "colour"), ("2.0", "nothing")):
            program = tree.path(version) / "bin/vagus-agent"
            program.parent.mkdir()
            refuse = (
                f'grep -q {forbidden} "$4" || exit 0\necho "vagus-agent: $4: probe: unknown key colour" >&2\nexit 2\n'
            )
            program.write_text(f"#!/bin/sh\n{refuse}")
            program.chmod(0o755)
        for file in (self.settings, self.unit):
            file.parent.mkdir()
            file.write_text("of 1.0\n")
            file.chmod(0o640)
        assert main(["--activate", "1.0"]) == 0
        assert main(["--activate", "2.0"]) == 0

    def saved_copies(self) -> dict[str, str]:
        return {file.name: file.read_text() for file in self.settings.parent.iterdir() if file != self.settings}


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> UpgradedNode:
    node = UpgradedNode(tmp_path, monkeypatch)
    capsys.readouterr()
    return node


def test_rollback_restores_settings_that_the_old_release_can_read(
    machine: UpgradedNode, capsys: pytest.CaptureFixture[str]
) -> None:
    for number, newer in enumerate(("colour = 1\n", "colour = 2\n")):
        machine.settings.write_text(newer)
        checked = run_json(capsys, "--rollback", "--check")
        assert (machine.settings.read_text(), len(machine.saved_copies())) == (newer, number)
        result = run_json(capsys, "--rollback")
        assert result == checked
        assert "probe: unknown key colour" in result["notes"][0]
        assert machine.settings.read_text() == "of 1.0\n"
        assert machine.settings.stat().st_mode & 0o777 == 0o640
        assert run_json(capsys, "--rollback") == {
            "changed": False,
            "version": "1.0",
            "active": "1.0",
            "previous": "1.0",
        }
        run_json(capsys, "--activate", "2.0")
        assert machine.settings.read_text() == "of 1.0\n", "an upgrade changes no settings"
    assert machine.saved_copies() == {"agent.toml.of-2.0": "colour = 1\n", "agent.toml.of-2.0.2": "colour = 2\n"}


def test_activating_an_earlier_release_also_restores_its_settings(
    machine: UpgradedNode, capsys: pytest.CaptureFixture[str]
) -> None:
    machine.settings.write_text("colour = 1\n")
    machine.unit.write_text("of 2.0\n")
    assert "unknown key colour" in run_json(capsys, "--activate", "1.0")["notes"][0]
    assert (machine.settings.read_text(), machine.unit.read_text()) == ("of 1.0\n", "of 2.0\n")
    assert machine.saved_copies() == {"agent.toml.of-2.0": "colour = 1\n"}


def test_rollback_keeps_edited_settings_that_the_old_release_accepts(
    machine: UpgradedNode, capsys: pytest.CaptureFixture[str]
) -> None:
    machine.settings.write_text("a new peer\n")
    assert "notes" not in run_json(capsys, "--rollback")
    assert machine.settings.read_text() == "a new peer\n"
    assert machine.saved_copies() == {}


def test_rollback_warns_if_the_old_release_rejects_the_settings_and_no_saved_copy_exists(
    machine: UpgradedNode, capsys: pytest.CaptureFixture[str]
) -> None:
    machine.settings.write_text("colour = 1\n")
    (machine.root / "releases/1.0/agent.toml").unlink()
    [note] = run_json(capsys, "--rollback")["notes"]
    assert note.startswith(f"release 1.0 rejects {machine.settings}: probe: unknown key colour. Fix the file")
    assert machine.settings.read_text() == "colour = 1\n"


def test_rollback_restores_the_systemd_unit_of_the_old_release(
    machine: UpgradedNode, capsys: pytest.CaptureFixture[str]
) -> None:
    shipped = machine.root / "releases/2.0/vagus-agent.service"
    for unit, expected in (("of 2.0\n", {}), ("by hand\n", {"vagus-agent.service.of-2.0": "by hand\n"})):
        shipped.write_text("of 2.0\n")
        machine.unit.write_text(unit)
        run_json(capsys, "--rollback")
        assert machine.unit.read_text() == "of 1.0\n"
        assert machine.saved_copies() == expected
        run_json(capsys, "--activate", "2.0")


def test_interrupted_rollback_can_be_run_again(
    machine: UpgradedNode, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    machine.settings.write_text("colour = 1\n")
    real, done = Path.replace, False
    for cut in range(1, 10):
        steps = iter(range(1, 100))

        def replace(path: Path, target: Path, cut: int = cut, steps: Any = steps) -> Path:
            if next(steps) == cut:
                raise PowerCut
            return real(path, target)

        with monkeypatch.context() as patch:
            patch.setattr(Path, "replace", replace)
            try:
                main(["--rollback"])
                done = True
            except PowerCut:
                # At every interruption, the active release must have settings that it accepts.
                active = Tree(machine.root).active
                assert active == "2.0" or machine.settings.read_text() == "of 1.0\n"
                continue
        break
    assert done
    assert cut > 1
    capsys.readouterr()
    assert links(machine.root) == ("1.0", "1.0")
    assert machine.settings.read_text() == "of 1.0\n"
    assert machine.saved_copies() == {"agent.toml.of-2.0": "colour = 1\n"}


@pytest.mark.parametrize(
    ("folder", "settings", "parts"),
    [
        ("download/digest", {"agent.toml": "# [etcd]"}, ["agent"]),
        ("download/digest", {"agent.toml": "", "etcd.toml": ""}, ["agent"]),
        ("download/digest", {"agent.toml": "", "etcd.toml": "[etcd]"}, ["agent", "etcd"]),
        ("download/digest", {"agent.toml": "etcd.endpoint = 'a:1'"}, ["agent", "etcd"]),
        ("download/digest", {"agent.toml": "[damaged"}, ["agent", "etcd"]),
        ("download/digest", {}, ["agent", "etcd"]),
        ("copied", {"agent.toml": ""}, ["agent", "etcd"]),
    ],
)
def test_downloaded_upgrade_leaves_out_the_etcd_client_only_if_it_is_unused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, folder: str, settings: dict[str, str], parts: list[str]
) -> None:
    tree = make_tree(tmp_path, "1.0")
    tree.write_record("1.0", install_release.this_node(), ["agent", "etcd"], {})
    tree.activate("1.0")
    monkeypatch.setattr(install_release, "SETTINGS", str(tmp_path))
    for name, text in settings.items():
        (tmp_path / name).write_text(text)
    unused = install_release.unused_parts(tree, Release(make_release(tree.root / folder, "2.0")))
    assert tree.parts("2.0", [], unused) == parts
    assert tree.parts("2.0", ["etcd"], unused) == tree.parts("1.0", [], unused) == ["agent", "etcd"]


def test_upgrade_keeps_every_component_that_is_already_installed(tmp_path: Path) -> None:
    tree = make_tree(tmp_path, "1.0")
    tree.write_record("1.0", install_release.this_node(), ["agent", "etcd"], {})
    tree.activate("1.0")
    assert tree.parts("2.0", ["controller"]) == ["agent", "etcd", "controller"]
    # The list of installed components also survives a failed attempt to rebuild the active release.
    with pytest.raises(FileNotFoundError):
        install_release.create_venv(tree, "1.0", {None: tmp_path / "gone.whl"}, ["agent", "etcd"])
    tree.path("1.0").mkdir()
    assert tree.record("1.0") is None
    assert tree.parts("1.0", []) == ["agent", "etcd"]


class FakeSystemctl:
    """A fake `systemctl`.

    `states` maps units to their active state. `broken` is the release under which the agent fails to start.
    """

    def __init__(self, machine: UpgradedNode, monkeypatch: pytest.MonkeyPatch) -> None:
        self.states = {"vagus-agent": "active", "vagus-tunnel": "active"}
        self.broken = ""
        self.calls: list[str] = []
        self._machine = machine
        for version in ("1.0", "2.0"):
            examples = machine.root / f"releases/{version}/lib/python3.11/site-packages/vagus_agent/examples"
            examples.mkdir(parents=True)
            for unit in ("agent", "tunnel", "upgrade"):
                (examples / f"vagus-{unit}.service").write_text(f"of {version}\n")
        monkeypatch.setattr(install_release, "SYSTEMD", str(machine.root))
        real = install_release._run
        monkeypatch.setattr(
            install_release,
            "_run",
            lambda argv, *more: self(*argv[1:]) if argv[0] == "systemctl" else real(argv, *more),
        )

    def __call__(self, verb: str, *units: str) -> subprocess.CompletedProcess[str]:
        if verb == "show":
            return subprocess.CompletedProcess([], 0, f"ActiveState={self.states.get(units[-1], 'inactive')}\n")
        self.calls += [f"{verb} {unit}" for unit in units]
        fails = units == ("vagus-agent",) and Tree(self._machine.root).active == self.broken
        return subprocess.CompletedProcess([], int(fails), "", "")


@pytest.fixture
def systemd(machine: UpgradedNode, monkeypatch: pytest.MonkeyPatch) -> FakeSystemctl:
    return FakeSystemctl(machine, monkeypatch)


@pytest.mark.parametrize(("running", "restarts"), [("1.0", 1), ("2.0", 0)])
def test_names_unit_is_restarted_only_if_its_shell_runs_another_release(
    machine, systemd, capsys, monkeypatch, running, restarts
):
    (machine.root / "releases/2.0/lib/python3.11/site-packages/vagus_agent/examples/vagus-names.service").touch()
    machine.unit.with_name("vagus-names.service").touch()
    script = machine.root / f"releases/{running}/wait.sh"
    script.write_text("echo started; read -r line\n")
    with subprocess.Popen(["sh", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as shell:
        shell.stdout.readline()
        states = {"vagus-names": ("active", str(shell.pid))}
        monkeypatch.setattr(
            install_release.ServiceManager, "_state", lambda _, unit: states.get(unit, ("inactive", ""))
        )
        run_json(capsys, "--activate", "2.0", "--restart")
    assert systemd.calls.count("restart vagus-names") == restarts


def test_restart_option_updates_systemd_units_unless_the_user_edited_them(
    machine: UpgradedNode, systemd: FakeSystemctl, capsys: pytest.CaptureFixture[str]
) -> None:
    tunnel = machine.unit.with_name("vagus-tunnel.service")
    tunnel.write_text("by hand\n")
    [note] = run_json(capsys, "--activate", "2.0", "--restart")["notes"]
    assert note.startswith(f"{tunnel} was edited")
    units = {file.name: file.read_text() for file in machine.unit.parent.iterdir()}
    # No unit was added. In particular, an upgrade must never install vagus-upgrade.service, which would allow remote
    # upgrades.
    assert units == {"vagus-agent.service": "of 2.0\n", "vagus-tunnel.service": "by hand\n"}
    assert systemd.calls == ["reload vagus-tunnel", "restart vagus-agent"]
    run_json(capsys, "--rollback", "--restart")
    assert (machine.unit.read_text(), machine.saved_copies()) == ("of 1.0\n", {})


@pytest.mark.parametrize(
    ("state", "expected"), [("inactive", []), ("failed", ["restart vagus-tunnel", "restart vagus-agent"])]
)
def test_restart_starts_failed_units_but_not_stopped_ones(
    systemd: FakeSystemctl, capsys: pytest.CaptureFixture[str], state: str, expected: list[str]
) -> None:
    systemd.states = dict.fromkeys(systemd.states, state)
    run_json(capsys, "--activate", "2.0", "--restart")
    assert systemd.calls == expected


def test_a_release_whose_service_fails_is_rolled_back(
    machine: UpgradedNode, systemd: FakeSystemctl, capsys: pytest.CaptureFixture[str]
) -> None:
    run_json(capsys, "--rollback")
    systemd.broken = "2.0"
    assert "vagus-agent failed to restart" in run_refused(capsys, "--activate", "2.0", "--restart")
    assert (links(machine.root)[0], machine.unit.read_text()) == ("1.0", "of 1.0\n")
    assert systemd.calls.count("restart vagus-agent") == 2


def test_release_offered_to_nodes_changes_with_upgrade_and_rollback(tmp_path: Path) -> None:
    offer = install_release.OfferedRelease(tmp_path / "offered")
    first, second = (Release(make_release(tmp_path / version, version)) for version in ("1.0", "2.0"))
    assert [offer.put(first), offer.put(second), offer.put(second), offer.switch_to("2.0")] == [
        True,
        True,
        False,
        False,
    ]
    for version in ("1.0", "2.0"):
        assert offer.switch_to(version)
        offered = Release(offer.folder)
        wheels = offered.wheels(TARGET, ["agent"])
        assert wheels
        offered.verify(wheels.values())
        assert Release(offer.folder).version == version


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be"])
def test_offered_release_is_found_in_settings_of_any_encoding(tmp_path: Path, encoding: str) -> None:
    settings = tmp_path / "controller.toml"
    settings.write_bytes('[join]\r\nrelease = "/srv/offered"\r\n'.encode(encoding))
    offer = install_release.OfferedRelease.from_settings(settings)
    assert offer is not None
    assert offer.folder == Path("/srv/offered")


class PowerCut(BaseException):
    pass


def test_interrupted_activation_leaves_symlinks_to_complete_releases(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Interrupts the activation before each of its changes to the disk, one after another.

    Each time, a second run must complete the activation, and a rollback must still work.
    """
    finished = False
    for cut in range(1, 20):
        root = tmp_path / str(cut)
        tree = make_tree(root, "1.0", "2.0", "3.0")
        tree.activate("1.0")
        tree.activate("2.0")
        with monkeypatch.context() as patch:
            steps = [0]

            def counted(real: Any, cut: int = cut, steps: list[int] = steps) -> Any:
                def step(*arguments: Any, **named: Any) -> Any:
                    steps[0] += 1
                    if steps[0] == cut:
                        raise PowerCut
                    return real(*arguments, **named)

                return step

            for name in ("unlink", "symlink_to", "replace"):
                patch.setattr(Path, name, counted(getattr(Path, name)))
            try:
                tree.activate("3.0")
                finished = True
            except PowerCut:
                pass
        active, previous = links(root)
        assert (active, previous) in {("2.0", "1.0"), ("2.0", "2.0"), ("3.0", "2.0")}
        if finished:
            break
        Installer(Tree(root), check=False).activate("3.0")
        assert links(root) == ("3.0", "2.0")
        assert Installer(Tree(root), check=False).roll_back() == "2.0"
    assert finished
    assert cut > 4


def test_interrupted_removal_leaves_release_marked_incomplete(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    tree = make_tree(tmp_path, "1.0", "2.0")
    tree.activate("1.0")
    tree.activate("2.0")

    def cut(*_: object) -> None:
        raise PowerCut

    with monkeypatch.context() as patch:
        patch.setattr(shutil, "rmtree", cut)
        with pytest.raises(PowerCut):
            tree.remove("1.0")
    assert tree.record("1.0") is None
    assert links(tmp_path) == ("2.0", None)


def test_command_symlinks_do_not_replace_files_that_vagus_did_not_create(tmp_path: Path) -> None:
    root, commands = tmp_path / "vagus", tmp_path / "bin"
    (root / "releases/1.0").mkdir(parents=True)
    record = {"version": "1.0", "parts": ["agent", "controller"], "wheels": {}, "serial": 1}
    (root / "releases/1.0/vagus-release.json").write_text(json.dumps(record))
    (root / "current").symlink_to("releases/1.0")
    commands.mkdir()
    (commands / "vagusctl").write_text("another")
    installer = install_release.Installer(install_release.Tree(root), check=False)
    for _ in range(2):
        installer.install_commands(commands)
        assert {path.name: path.is_symlink() for path in commands.iterdir()} == {
            "vagus-agent": True,
            "vagus-controller": True,
            "vagusctl": False,
        }
    assert (commands / "vagus-agent").readlink() == root / "current/bin/vagus-agent"
    assert (root / "install-release").read_bytes() == Path(install_release.__file__).read_bytes()


def test_agent_only_install_gets_no_controller_commands(tmp_path: Path) -> None:
    (tmp_path / "releases/1.0").mkdir(parents=True)
    record = {"version": "1.0", "parts": ["agent"], "wheels": {}, "serial": 1}
    (tmp_path / "releases/1.0/vagus-release.json").write_text(json.dumps(record))
    (tmp_path / "current").symlink_to("releases/1.0")
    (tmp_path / "bin").mkdir()
    install_release.Installer(install_release.Tree(tmp_path), check=False).install_commands(tmp_path / "bin")
    assert [path.name for path in (tmp_path / "bin").iterdir()] == ["vagus-agent"]
