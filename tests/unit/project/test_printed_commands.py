"""Passes every vagus command in the docs, the messages and the web page through its real parser."""

from __future__ import annotations

import argparse
import ast
import io
import re
import shlex
from collections.abc import Iterator
from contextlib import redirect_stderr
from functools import cache
from pathlib import Path

import pytest
import typer.main
import yaml

import build_release
import install_release
from support.sources import REPOSITORY, ROOTS
from vagus_agent import __main__ as agent_commands
from vagus_controller import __main__ as controller_commands
from vagus_controller.ctl.help_text import EXAMPLES
from vagus_controller.ctl.main import app as vagusctl

PROGRAM = r"(?:vagus-agent|vagus-controller|vagusctl|install-release|ansible-playbook|(?:scripts|bench)/[a-z-]+)"
COMMAND = re.compile(rf"(?:sudo )?(?:/opt/vagus/(?:current/bin/)?)?({PROGRAM}(?: .*)?)")
# Without backticks, a command follows "sudo", "run" or a colon, or starts its line. It ends with its clause.
# The listed verbs make the program's name the subject of a sentence.
UNQUOTED = re.compile(
    rf"(?:^ *|sudo |[Rr]un |: )({PROGRAM} (?!does|ended|builds).*?)"
    r"(?=[.,:;](?: |$)| \(|\)|  | (?:on|to|and|or|as|again|there|first)\b|$)",
    re.MULTILINE,
)
# Stands for a value that the program or the user fills in. It is valid both as a name and as a number.
VALUE = "1"
SHIPPED = (*ROOTS, "ansible", "packaging", "scripts")
VAGUSCTL = typer.main.get_command(vagusctl)
for _option in VAGUSCTL.params:
    # Parsing --install-completion would otherwise edit the user's shell settings.
    _option.callback = None
PARSERS = {
    "vagus-agent": agent_commands._build_parser,
    "vagus-controller": controller_commands._build_parser,
    "install-release": install_release._parser,
    "scripts/build-release": build_release._parser,
}


@cache
def parser_of(program: str) -> argparse.ArgumentParser:
    return PARSERS[program]()


def strings(node: ast.AST) -> Iterator[str]:
    """Yield the strings in Python code, with `VALUE` for each field of an f-string."""
    if isinstance(node, ast.JoinedStr):
        yield "".join(part.value if isinstance(part, ast.Constant) else VALUE for part in node.values)
    elif isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node.value
    else:
        for child in ast.iter_child_nodes(node):
            yield from strings(child)


def quoted(text: str) -> Iterator[tuple[str, bool]]:
    """Yield each piece of inline code, and whether the reader is asked to run it rather than told its name."""
    for match in re.finditer(r"([Rr]un\s)?`([^`]+)`", text):
        yield " ".join(match[2].split()), bool(match[1])


def snippets(file: Path) -> Iterator[tuple[str, bool]]:
    """Yield the pieces of a file that may be commands, and whether each must have all required arguments."""
    text = file.read_text()
    if file.suffix == ".md":
        fence = re.compile(r"^ *```(\w*)\n(.*?)^ *```", re.MULTILINE | re.DOTALL)
        for language, block in fence.findall(text):
            if language in ("", "sh"):
                yield from ((line, True) for line in block.replace("\\\n", " ").splitlines())
        yield from quoted(fence.sub(r"\2", text))
    elif file.suffix == ".py":
        for string in strings(ast.parse(text)) if re.search(PROGRAM, text) else ():
            yield from quoted(string)
            yield from ((command, False) for command in UNQUOTED.findall(re.sub(r"`[^`]*`", "", string)))
    else:
        text = re.sub(r"\$\{.*?\}|\{\{.*?\}\}", VALUE, text)
        pattern = rf"(?:`|<code>|'code', \{{\}}, '|[Rr]un )((?:sudo )?{PROGRAM} [^`'<\\\n]*)[`'<\\]"
        yield from ((command, False) for command in re.findall(pattern, text))


def commands(file: Path) -> Iterator[tuple[str, bool]]:
    for snippet, is_complete in snippets(file):
        for part in re.split(r" *(?:&&|;|\|| #.*|>) *", snippet.strip()):
            if (match := COMMAND.fullmatch(part)) and "…" not in part:
                yield match[1], is_complete


def variables() -> set[str]:
    """Return the names of all variables that the playbooks and roles declare."""
    files = [REPOSITORY / "ansible/variables.yml", *(REPOSITORY / "ansible/roles").glob("*/meta/argument_specs.yml")]
    specs = [yaml.safe_load(file.read_text())["argument_specs"] for file in files if file.exists()]
    return {name for spec in specs for entry_point in spec.values() for name in entry_point.get("options", {})}


def option_sources(program: str, arguments: list[str]) -> list[Path]:
    """Return the Python files that define a script's options. The simulation defines its own in conftest.py."""
    if program == "scripts/test" and "sim" in arguments:
        return [REPOSITORY / "tests/sim/conftest.py"]
    name = Path(program).name.replace("-", "_") + ".py"
    return [file for root in ("bench", "lab/vagus_lab") if (file := REPOSITORY / root / name).is_file()]


def vagusctl_error(arguments: list[str]) -> str:
    """Parse the arguments of each command and subcommand, without running any."""
    command, context = VAGUSCTL, None
    try:
        while True:
            context = command.make_context(command.name, list(arguments), parent=context)
            if not hasattr(command, "commands") or not (
                remaining := command.make_parser(context).parse_args(arguments)[1]
            ):
                return ""
            _, command, arguments = command.resolve_command(context, remaining)
    except typer.Exit:
        return ""
    except typer.BadParameter.__base__ as error:
        return error.format_message()


def parser_error(program: str, arguments: list[str]) -> str:
    if program == "vagusctl":
        return vagusctl_error(arguments)
    with redirect_stderr(io.StringIO()) as output:
        try:
            parser_of(program).parse_args(arguments)
        except SystemExit as stop:
            return output.getvalue().splitlines()[-1] if stop.code else ""
    return ""


def command_error(command: str, is_complete: bool = True) -> str:
    """Return why `command` is invalid, or "" if it is valid."""
    program, *arguments = shlex.split(re.sub(r"\b(ID|N|VERSION)\b", VALUE, command))
    if program == "vagusctl" or program in PARSERS:
        if not arguments or arguments[0] in (VALUE, "COMMAND"):
            return ""
        error = parser_error(program, arguments)
        is_short = re.search("^Missing|^Usage:|requires an argument|required|expected one argument", error)
        return "" if is_short and not is_complete else error
    if "/" in program:
        if not (REPOSITORY / program).is_file():
            return "there is no such script"
        # An option must appear in the script itself or in the Python program that it starts.
        source = "".join(file.read_text() for file in (REPOSITORY / program, *option_sources(program, arguments)))
        options = [argument for argument in arguments if argument.startswith("--") and argument != "--"]
        unknown = [argument for argument in options if not re.search(rf"{argument}(?![\w-])", source)]
        return f"it does not take {', '.join(unknown)}" if unknown else ""
    playbooks = [argument for argument in arguments if argument.endswith(".yml") and "=" not in argument]
    assigned = set(re.findall(r"\b(vagus_[a-z_]+)=", " ".join(arguments)))
    missing = [playbook for playbook in playbooks if not (REPOSITORY / "ansible" / Path(playbook).name).exists()]
    unknown = assigned - variables()
    return f"{missing} {unknown}" if missing or unknown else ""


def assert_valid(files: list[Path], at_least: int) -> None:
    found = [(file, *command) for file in files for command in commands(file)]
    assert len(found) >= at_least
    errors = [
        f"{file.relative_to(REPOSITORY)}: {command}: {error}"
        for file, command, is_complete in found
        if (error := command_error(command, is_complete))
    ]
    assert not errors, "\n".join(errors)


def shipped_files(*suffixes: str) -> list[Path]:
    files = (file for root in SHIPPED for file in (REPOSITORY / root).rglob("*"))
    return [file for file in files if file.suffix in suffixes and file.is_file()]


def test_commands_in_the_docs_are_valid() -> None:
    # The changelog also names tools that no longer exist.
    pages = {*REPOSITORY.glob("*.md"), *REPOSITORY.glob("docs/**/*.md")} - {REPOSITORY / "CHANGELOG.md"}
    assert_valid(sorted(pages), at_least=300)


@pytest.mark.slow
def test_commands_in_messages_are_valid() -> None:
    assert_valid(shipped_files(".py"), at_least=150)


def test_commands_in_pages_scripts_and_example_files_are_valid() -> None:
    assert_valid(shipped_files(".js", ".html", ".yml", ".j2", ".toml", ".service", ""), at_least=10)


def test_examples_in_the_help_are_valid() -> None:
    examples = [example for group in EXAMPLES.values() for _, example in group]
    assert [example for example in examples if command_error(f"vagusctl {example}")] == []


@pytest.mark.parametrize(
    "message",
    [
        "Set one with `vagusctl heartbeat set URL`.",
        "Run `vagusctl resolve {number}`.",
        "see `vagusctl notify list`",
        "to check it, run: sudo vagus-agent doctor --everything",
    ],
)
def test_invalid_command_in_a_message_is_found(message: str, tmp_path: Path) -> None:
    (tmp_path / "text.py").write_text(f"f{message!r}")
    (command,) = commands(tmp_path / "text.py")
    assert command_error(*command)
