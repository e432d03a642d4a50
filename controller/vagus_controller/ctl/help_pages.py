"""Lays out vagusctl's help pages.

Typer's own pages show Python types such as `<list[str]>`, and their layout changes between releases. These pages use
only the attributes that Click's commands and parameters have always had.
"""

from __future__ import annotations

import inspect
import textwrap
from collections.abc import Iterator, Sequence
from enum import Enum
from typing import Any

import typer
from typer.core import TyperCommand, TyperGroup

from vagus_controller.ctl.help_text import COMMAND_GROUPS, EXAMPLES, FOOTER
from vagus_controller.ctl.invocation import adapt_hints


class _CommandWithHelp(TyperCommand):
    def format_help(self, ctx: Any, formatter: Any) -> None:
        formatter.write(_page(self, ctx, formatter.width))


class _GroupWithHelp(TyperGroup):
    def format_help(self, ctx: Any, formatter: Any) -> None:
        formatter.write(_page(self, ctx, formatter.width))


def install(app: typer.Typer) -> None:
    """Use these pages for `app` and its subcommands. Call this after all commands have been registered."""
    app.info.cls = _GroupWithHelp
    for command in app.registered_commands:
        command.cls = _CommandWithHelp
    for group in app.registered_groups:
        assert group.typer_instance is not None
        install(group.typer_instance)


def _page(command: Any, context: Any, width: int) -> str:
    parameters = [parameter for parameter in command.get_params(context) if not getattr(parameter, "hidden", False)]
    arguments = [parameter for parameter in parameters if parameter.param_type_name == "argument"]
    options = [parameter for parameter in parameters if parameter.param_type_name == "option"]
    name = " ".join(_names(context))
    blocks = [
        _wrap(_usage(command, context, arguments, options), width, "", " " * len("Usage: ")),
        *(_wrap(paragraph, width) for paragraph in _paragraphs(command)),
        *_command_lists(command, width, is_root=not name),
        _section("Arguments", [(_placeholder(argument), argument.help or "") for argument in arguments], width),
        _section("Options", [(_flags(option), _describe(option)) for option in options], width),
        _examples(EXAMPLES.get(name, ()), width),
        *(_wrap(paragraph, width) for paragraph in (() if name else FOOTER)),
    ]
    return "\n\n".join(filter(None, blocks)) + "\n"


def _paragraphs(command: Any) -> list[str]:
    return [" ".join(paragraph.split()) for paragraph in inspect.cleandoc(command.help or "").split("\n\n")]


def _usage(command: Any, context: Any, arguments: Sequence[Any], options: Sequence[Any]) -> str:
    words = ["Usage: vagusctl", *_names(context)]
    for argument in arguments:
        word = _placeholder(argument) if argument.required else f"[{_placeholder(argument)}]"
        words.append(f"{word}..." if argument.nargs == -1 else word)
    words += [f"{option.opts[0]} {_placeholder(option)}" for option in options if option.required]
    words.append("[OPTIONS]")
    if isinstance(command, TyperGroup):
        words.append("[COMMAND]" if command.invoke_without_command else "COMMAND")
    return " ".join(words)


def _names(context: Any) -> list[str]:
    """Return the names of the commands that lead from the program to this page, such as ["notify", "add"]."""
    return [*_names(context.parent), context.info_name] if context.parent else []


def _command_lists(command: Any, width: int, *, is_root: bool) -> Iterator[str]:
    summaries = {name: _paragraphs(subcommand)[0] for name, subcommand in getattr(command, "commands", {}).items()}
    name_width = max(map(len, summaries), default=0)
    for title, names in (COMMAND_GROUPS if is_root else {"Commands": tuple(summaries)}).items():
        yield _section(title, [(name.ljust(name_width), summaries[name]) for name in names], width)


def _placeholder(parameter: Any) -> str:
    """Return the word that stands for the parameter's value. By default, the value of `--site` is SITE."""
    name: str = parameter.metavar or max(parameter.opts, key=len).lstrip("-").upper()
    return name.strip("[].")


def _flags(option: Any) -> str:
    flags = ", ".join([*sorted(option.opts, key=len), *option.secondary_opts])
    return flags if option.is_flag else f"{flags} {_placeholder(option)}"


def _describe(option: Any) -> str:
    default = option.default.value if isinstance(option.default, Enum) else option.default
    has_default = not option.is_flag and not option.required and isinstance(default, str | int) and default != ""
    return f"{option.help} Default: {default}." if has_default else str(option.help or "")


def _section(title: str, rows: Sequence[tuple[str, str]], width: int) -> str:
    """Return a heading and two columns. A term wider than a third of the page gets a line of its own."""
    if not rows:
        return ""
    term_width = max((len(term) for term, _ in rows if len(term) <= width // 3), default=0)
    indent = " " * (term_width + 4)
    lines = [f"{title}:"]
    for term, description in rows:
        if len(term) > term_width:
            lines += [f"  {term}", _wrap(description, width, indent, indent)]
        else:
            lines.append(_wrap(description, width, f"  {term}".ljust(len(indent)), indent))
    return "\n".join(lines)


def _examples(examples: Sequence[tuple[str, str]], width: int) -> str:
    """Return the examples. Their commands are never wrapped, so that they can be copied."""
    program = adapt_hints("sudo vagusctl ")
    lines = [f"{_wrap(purpose, width, '  # ', '  # ')}\n  {program}{arguments}" for purpose, arguments in examples]
    return "\n".join(["Examples:", *lines]) if lines else ""


def _wrap(paragraph: str, width: int, first: str = "", rest: str = "") -> str:
    return textwrap.fill(
        adapt_hints(paragraph),
        width,
        initial_indent=first,
        subsequent_indent=rest,
        break_on_hyphens=False,
        break_long_words=False,
    )
