"""Tests the versions that builds get, in real git repositories."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest
from packaging.version import Version

from install_release import Refused
from source_version import declared_version, release_version, stamped_source
from support.git_commands import git
from vagus_protocol.upgrades import Token, is_older

VERSION_FILE = "common/vagus_protocol/__init__.py"


def write(clone: Path, name: str, text: str) -> None:
    (clone / name).parent.mkdir(parents=True, exist_ok=True)
    (clone / name).write_text(text)


@pytest.fixture
def clone(tmp_path: Path) -> Path:
    clone = tmp_path / "clone"
    write(clone, VERSION_FILE, '__version__ = "1.2.3"\n')
    write(clone, "agent/main.py", "first\n")
    write(clone, ".gitignore", "dist/\n")
    git(clone, "init")
    git(clone, "add", ".")
    git(clone, "commit", "-m", "First")
    return clone


def test_version_of_a_clone_names_its_commit(clone: Path) -> None:
    assert release_version(clone) == f"1.2.3+g{git(clone, 'rev-parse', 'HEAD')[:7]}"


def test_every_state_of_a_clone_has_its_own_version_and_none_counts_as_older(clone: Path) -> None:
    versions = [release_version(clone)]
    for name, text in (("agent/main.py", "second\n"), ("agent/main.py", "third\n"), ("agent/new file.py", "")):
        write(clone, name, text)
        versions.append(release_version(clone))
    (clone / "agent/main.py").unlink()
    versions.append(release_version(clone))
    git(clone, "commit", "-am", "Second")
    versions.append(release_version(clone))

    assert len(set(versions)) == len(versions)
    assert not any(is_older(one, other) for one in versions for other in (*versions, "1.2.3"))
    for version in versions:
        assert str(Version(version)) == msgspec.convert(version, Token) == version


@pytest.mark.parametrize("name", ["dist/vagus-1.2.3/release.json", "ansible/inventory/hosts.yml", "docs/install.md"])
def test_files_that_are_not_part_of_a_release_do_not_change_the_version(clone: Path, name: str) -> None:
    before = release_version(clone)
    write(clone, name, "new\n")
    assert release_version(clone) == before


def test_source_tree_inside_another_repository_keeps_its_declared_version(clone: Path) -> None:
    write(clone, f"unpacked/{VERSION_FILE}", '__version__ = "2.0"\n')
    assert release_version(clone / "unpacked") == "2.0"


def test_version_is_written_into_a_copy_and_the_clone_stays_unchanged(clone: Path, tmp_path: Path) -> None:
    write(clone, "agent/untracked.py", "new\n")
    version = release_version(clone)
    copy = stamped_source(clone, version, tmp_path / "scratch")
    assert (declared_version(copy), declared_version(clone)) == (version, "1.2.3")
    assert {file.name for file in (copy / "agent").iterdir()} == {"main.py", "untracked.py"}


def test_missing_source_tree_and_missing_git_are_explained(clone: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(Refused, match="is not a vagus source tree"):
        release_version(clone / "agent")
    monkeypatch.setenv("PATH", "")
    with pytest.raises(Refused, match="apt-get install git"):
        release_version(clone)
