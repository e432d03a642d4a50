"""Tests that root does not follow symlinks that the controller's user has planted in its own folder."""

from __future__ import annotations

import os
import pwd
from types import SimpleNamespace

import pytest

from vagus_runtime import durable, text


def test_root_does_not_follow_symlinks_in_a_service_folder(tmp_path, monkeypatch):
    monkeypatch.setattr(pwd, "getpwuid", lambda _: SimpleNamespace(pw_name="vagus-controller"))
    folder, other = tmp_path / "state", tmp_path / "other"
    folder.mkdir()
    other.write_text("root's")
    for link in (folder / "token", folder / f".token.{os.getpid()}"):
        link.symlink_to(other)
        os.lchown(link, 4242, 4242)
    os.chown(folder, 4242, 4242)
    with pytest.raises(text.UnusableFile, match="root does not follow"):
        text.read(folder / "token")
    durable.write(folder / "token", b"new")
    assert (other.read_text(), other.stat().st_uid) == ("root's", 0)
    assert (text.read(folder / "token")[0], (folder / "token").stat().st_uid) == (b"new", 4242)
