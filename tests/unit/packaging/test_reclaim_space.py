"""Tests that an upgrade removes the redundant files of release 0.3, and no others."""

from __future__ import annotations

import os
from importlib.util import cache_from_source
from pathlib import Path

import pytest

import controller_host
from install_release import NodePlatform, Tree


def create(folder: Path, *names: str, text: str = "") -> None:
    for name in names:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


@pytest.mark.parametrize(("tools", "moves"), [("tools-3.11.2-ab", True), ("tools-cpython3.11.2-ab", False)])
def test_old_cache_moves_with_its_compiled_wheels(tmp_path: Path, tools: str, moves: bool) -> None:
    old, new = tmp_path / "old", tmp_path / "new"
    create(old, f"{tools}/ready", "files/1/a.whl", "files/2/b.whl", "built/b")
    create(new, "files/1/a.whl")
    controller_host.adopt_old_cache(old, new)
    assert [not old.exists(), (new / "files/2/b.whl").exists(), (new / "built/b").exists()] == [moves] * 3


def test_build_in_the_clone_is_deleted_only_if_the_controller_has_a_copy(tmp_path: Path) -> None:
    create(tmp_path, "offered/SHA256SUMS", "dist/vagus-0.3.0/SHA256SUMS", "dist/vagus-0.5.0/SHA256SUMS", text="same")
    create(tmp_path, "dist/vagus-0.3.1/SHA256SUMS", text="other")
    controller_host.remove_old_builds(tmp_path / "dist", tmp_path)
    assert sorted(path.name for path in tmp_path.glob("dist/*")) == ["vagus-0.3.1", "vagus-0.5.0"]


@pytest.mark.parametrize(("running", "kept"), [("3.11", ["3.13"]), ("3.12", ["3.12", "3.13", "3.14"])])
def test_old_release_stays_prepared_for_the_next_debian(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, running: str, kept: list[str]
) -> None:
    monkeypatch.setattr(os, "sync", lambda: None)
    tree, node = Tree(tmp_path), NodePlatform("x86_64", "3.11", ())
    create(tree.path("0.3.0"), *(f"lib/python3.{minor}/file" for minor in range(11, 15)))
    tree.write_record("0.3.0", node, ["agent"], {}, {"3.12": {}, "3.13": {}, "3.14": {}})
    controller_host.remove_unused_pythons(tree, node._replace(python=running))
    assert sorted(path.name.removeprefix("python") for path in tree.path("0.3.0").glob("lib/*")) == ["3.11", *kept]
    assert list(tree.record("0.3.0")["newer"]) == kept


def test_old_release_shares_bytecode_only_where_the_source_is_the_same(tmp_path: Path) -> None:
    tree, same, changed = Tree(tmp_path), "lib/python3.11/same.py", "lib/python3.11/changed.py"
    for version in ("0.3.0", "0.5.0"):
        create(tree.path(version), same)
        create(tree.path(version), changed, cache_from_source(same), cache_from_source(changed), text=version)
    old = tree.path("0.3.0")
    create(old, "lib/python3.11/removed.py", "lib/python3.13/same.py")
    tree.activate("0.5.0")
    controller_host.shrink_old_release(tree, "3.11")
    assert [(old / cache_from_source(name)).read_text() for name in (same, changed)] == ["0.5.0", "0.3.0"]
    assert (old / "lib/python3.13/same.py").samefile(old / same)
