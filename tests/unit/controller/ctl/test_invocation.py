"""Tests that a hint reaches the same controller, with the same token, as the command that printed it."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest
from typer.testing import CliRunner

from vagus_controller.ctl.client import ApiClient
from vagus_controller.ctl.main import app


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "environment", "program"),
    [
        ("", {"SUDO_USER": "pi"}, "sudo vagusctl"),
        ("--token-file /var/lib/vagus-controller/token", {}, "sudo vagusctl"),
        ("", {"PATH": "/without-sudo"}, "vagusctl"),
        ("", {"VAGUS_URL": "http://127.0.0.1:9"}, "sudo vagusctl --url http://127.0.0.1:9"),
        ("", {"VAGUS_URL": "http://127.0.0.1:9", "VAGUS_TOKEN": "secret"}, "vagusctl"),
        ("--url http://127.0.0.1:9 --token-file 'a b'", {}, "vagusctl --token-file 'a b' --url http://127.0.0.1:9"),
        ("--token-file /root/token", {"SUDO_USER": "pi"}, "sudo vagusctl --token-file /root/token"),
    ],
)
def test_hints_and_examples_repeat_how_vagusctl_was_run(
    options: str, environment: dict[str, str], program: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "sudo").touch(0o755)
    monkeypatch.setattr(sys.modules["vagus_controller.ctl.main"], "_load_token", lambda _: "secret")
    monkeypatch.setattr(ApiClient, "request", lambda *_, **__: b"[]")
    unset = dict.fromkeys(("SUDO_USER", "VAGUS_URL", "VAGUS_TOKEN", "COLUMNS"))
    runner = CliRunner(env={**unset, "PATH": str(tmp_path), **environment})
    assert f"run `{program} tokens create NAME`" in runner.invoke(app, f"{options} tokens").output
    assert f"\n  {program} upgrade --dry-run\n" in runner.invoke(app, f"{options} upgrade --help").output
