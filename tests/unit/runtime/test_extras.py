"""Tests the error messages that a user sees when an optional part of vagus is not installed."""

from __future__ import annotations

import importlib
import sys
from pathlib import Path

import pytest
import typer.testing

from vagus_controller.ctl.client import CtlError
from vagus_runtime import extras


def test_install_hint_runs_pip_with_the_current_interpreter(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(sys, "prefix", str(tmp_path))
    monkeypatch.setattr(sys, "executable", "/home/pi/my env/bin/python")
    assert extras.remedy("oidc") == "install it: '/home/pi/my env/bin/python' -m pip install 'vagus[oidc]'"


def test_install_hint_suggests_the_install_release_script_if_vagus_runs_from_a_release(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    (tmp_path / "vagus-release.json").touch()
    monkeypatch.setattr(sys, "prefix", str(tmp_path))
    assert extras.remedy("etcd").endswith("./install-release --release . --parts etcd")
    assert extras.remedy("postgresql").startswith("releases do not include it")


def test_missing_vagus_module_is_not_reported_as_a_missing_extra() -> None:
    error = ModuleNotFoundError("No module named 'vagus_controller.lost'", name="vagus_controller.lost")
    with pytest.raises(ModuleNotFoundError):
        extras.exit_missing("vagusctl", "controller", error)


def test_vagusctl_states_how_to_find_a_controller_when_none_is_configured(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    ctl = importlib.import_module("vagus_controller.ctl.main")
    monkeypatch.delenv("VAGUS_TOKEN", raising=False)
    monkeypatch.setattr(ctl, "DEFAULT_TOKEN_FILE", tmp_path / "vagus-controller" / "token")
    result = typer.testing.CliRunner().invoke(ctl.app, ["status"])
    assert isinstance(result.exception, CtlError)
    assert "VAGUS_URL" in str(result.exception)
    assert str(result.exception).endswith("run vagus-demo")
