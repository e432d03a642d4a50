"""Tests that `check-config` checks files with the service user's permissions, even when run as root."""

from __future__ import annotations

import os
import re
import tempfile
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest

from support.sources import REPOSITORY
from support.toml_text import set_key, to_toml
from vagus_agent import __main__ as agent
from vagus_runtime.service_user import acting_as
from vagus_runtime.settings import ConfigError, read_toml

EXAMPLE = REPOSITORY / "agent/vagus_agent/examples/agent.toml"
# Like the real service user, `nobody` has no shell and owns no files. It exists on every system.
SERVICE = "nobody"


@pytest.fixture
def folder() -> Iterator[Path]:
    """Create a folder that every user can enter, like /etc/vagus and unlike pytest's `tmp_path`."""
    with tempfile.TemporaryDirectory() as name:
        Path(name).chmod(0o755)
        yield Path(name)


def test_check_run_as_root_detects_files_that_the_service_user_cannot_read(folder: Path) -> None:
    file = folder / "agent.toml"
    file.write_text("")
    file.chmod(0o600)
    before = (os.geteuid(), os.getegid(), os.getgroups())
    remedy = rf"user nobody: sudo chgrp \S+ {file} && sudo chmod 0640 {file}$"
    with acting_as(SERVICE), pytest.raises(ConfigError, match=remedy):
        read_toml(file)
    assert (os.geteuid(), os.getegid(), os.getgroups()) == before
    read_toml(file)


def test_check_config_names_each_file_unreadable_by_the_service(
    folder: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(agent, "SERVICE_USER", SERVICE)
    (folder / "closed").mkdir(mode=0o700)
    raw = tomllib.loads(EXAMPLE.read_text())
    for key, name in (
        ("keys_file", "closed/keys"),
        ("mqtt.password_file", "password"),
        ("mqtt.ca_file", "ca"),
    ):
        (folder / name).write_text("")
        (folder / name).chmod(0o644 if name == "ca" else 0o600)
        set_key(raw, key, str(folder / name))
    settings = folder / "agent.toml"
    settings.write_text(to_toml(raw))
    # The settings file is still checked if only root can read it, because it may be a draft.
    settings.chmod(0o600)
    code = agent.main(["check-config", "--config", str(settings)])
    errors = re.sub(r"chgrp \S+ ", "chgrp GROUP ", capsys.readouterr().err).splitlines()
    assert code == 2
    closed, password = folder / "closed", folder / "password"
    assert [line.partition("nobody: ")[2] for line in errors] == [
        f"sudo chgrp GROUP {password} && sudo chmod 0640 {password}",
        f"sudo chmod o+x {closed}",
    ]
