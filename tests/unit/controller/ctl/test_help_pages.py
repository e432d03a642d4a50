"""Tests the layout of vagusctl's help pages, and that their examples are valid commands."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from typing import Any

import pytest
import typer.main

from vagus_controller.ctl.help_text import COMMAND_GROUPS, EXAMPLES
from vagus_controller.ctl.main import app

ROOT: Any = typer.main.get_command(app)


def command_names(command: Any = ROOT, name: str = "") -> Iterator[str]:
    yield name
    for subname, subcommand in getattr(command, "commands", {}).items():
        yield from command_names(subcommand, f"{name} {subname}".strip())


def help_page(name: str, capsys: pytest.CaptureFixture[str]) -> str:
    assert ROOT.main([*name.split(), "--help"], "vagusctl", standalone_mode=False) == 0
    return capsys.readouterr().out


def test_main_page_lists_every_command_once(capsys: pytest.CaptureFixture[str]) -> None:
    assert sorted(name for names in COMMAND_GROUPS.values() for name in names) == sorted(ROOT.commands)
    assert re.search(r"^Move traffic:\n  switchover  Move traffic", help_page("", capsys), re.MULTILINE)


def test_pages_fit_80_columns_and_show_no_python_types(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    for name in command_names():
        page = help_page(name, capsys)
        assert page.startswith(f"Usage: vagusctl {name}")
        assert max(map(len, page.splitlines())) <= 80, name
        assert not re.search(r"[<>{}]|\bNone\b|\[\[", page), name


def test_usage_shows_what_is_required_and_options_show_their_defaults(capsys: pytest.CaptureFixture[str]) -> None:
    assert help_page("switchover", capsys).startswith("Usage: vagusctl switchover [PAIR]... [OPTIONS]\n")
    assert help_page("resolve", capsys).startswith("Usage: vagusctl resolve ID --note TEXT [OPTIONS]\n")
    assert "Default: viewer." in " ".join(help_page("tokens create", capsys).split())


def test_examples_are_valid_commands() -> None:
    assert set(EXAMPLES) <= set(command_names())
    for name, examples in EXAMPLES.items():
        for _, line in examples:
            assert line.startswith(name)
            command, arguments = ROOT, shlex.split(line)
            while arguments and arguments[0] in getattr(command, "commands", {}):
                command = command.commands[arguments.pop(0)]
            assert command.make_context("vagusctl", arguments).args == []
