"""The tables of commands and their options.

They are built from the parsers' definitions, because the output of `--help` depends on the version of Python and on
the width of the terminal.
"""

from __future__ import annotations

import argparse
import inspect
from collections.abc import Iterator, Sequence
from typing import Any

import typer.main

from reference_tables.table import code_list, table
from vagus_agent import __main__ as agent
from vagus_controller import __main__ as controller
from vagus_controller.ctl.main import app as vagusctl


def tables() -> dict[str, str]:
    return {
        "commands.vagusctl": "\n".join(_typer_sections("vagusctl", typer.main.get_command(vagusctl))),
        "commands.vagus-agent": "\n".join(_argparse_sections("vagus-agent", agent._build_parser())),
        "commands.vagus-controller": "\n".join(_argparse_sections("vagus-controller", controller._build_parser())),
    }


def _typer_sections(name: str, command: Any) -> Iterator[str]:
    rows = []
    for parameter in command.params:
        if parameter.hidden:
            continue
        value = parameter.metavar or parameter.name.upper()
        if parameter.param_type_name == "argument":
            usage = _usage((), value, required=parameter.required)
        else:
            usage = _usage(
                [*parameter.opts, *parameter.secondary_opts],
                "" if parameter.is_flag else value,
                required=parameter.required,
            )
        default = f" Default: `{parameter.default}`." if parameter.default and parameter.show_default else ""
        rows.append((usage, _sentence(parameter.help or "") + default))
    yield _section(name, inspect.cleandoc(command.help or "").partition("\n\n")[0], rows)
    for word, child in sorted(getattr(command, "commands", {}).items()):
        if not child.hidden:
            yield from _typer_sections(f"{name} {word}", child)


def _argparse_sections(name: str, parser: argparse.ArgumentParser, summary: str = "") -> Iterator[str]:
    rows, children = [], []
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            summaries = {choice.dest: choice.help or "" for choice in action._choices_actions}
            for word, child in sorted(action.choices.items()):
                children += _argparse_sections(f"{name} {word}", child, summaries.get(word, ""))
        elif action.dest != "help" and action.help != argparse.SUPPRESS:
            value = str(action.metavar or "|".join(action.choices or ()) or action.dest.upper())
            value = {0: "", "*": f"{value}…", "+": f"{value}…"}.get(action.nargs, value)
            # Python versions differ in whether they call a positional argument with nargs="*" required.
            usage = _usage(action.option_strings, value, required=action.required and action.nargs != "*")
            rows.append((usage, _sentence((action.help or "") % vars(action))))
    yield _section(name, parser.description or summary, rows)
    yield from children


def _usage(flags: Sequence[str], value: str, *, required: bool) -> str:
    return code_list([f"{flag} {value}".strip() for flag in flags] or [value]) + (" (required)" if required else "")


def _section(name: str, summary: str, rows: Sequence[tuple[str, str]]) -> str:
    heading = f"### {name}\n\n" if " " in name else ""
    return f"{heading}{_sentence(summary)}\n" + ("\n" + table(("argument", "meaning"), rows) if rows else "")


def _sentence(text: str) -> str:
    text = " ".join(text.split())
    return text and f"{text[0].upper()}{text[1:].removesuffix('.')}."
