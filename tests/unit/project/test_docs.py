"""Tests that the documentation matches the code: settings, defaults, links and commands."""

from __future__ import annotations

import re
import shlex
import types
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest
import typer.main
import yaml

import build_release
from sources import REPOSITORY
from vagus_agent import __main__ as agent_commands
from vagus_agent.config import Config as AgentConfig
from vagus_controller import __main__ as controller_commands
from vagus_controller.config import Config as ControllerConfig
from vagus_controller.ctl.main import app as vagusctl
from vagus_protocol.metrics import SENSORS
from vagus_runtime.settings import format_value

_ROW = re.compile(r"^\| `([^`]+)` \| (?:`(.*?)`|(\w+)) \|", re.MULTILINE)


def documented_defaults(section: str) -> dict[str, str]:
    """Map each key under `section` of docs/configuration.md to its documented default."""
    text = (REPOSITORY / "docs/configuration.md").read_text().split(f"\n## {section}\n")[1].split("\n## ")[0]
    return {key: default or bare_default for key, default, bare_default in _ROW.findall(text)}


def actual_defaults(kind: type[msgspec.Struct], prefix: str = "") -> dict[str, str]:
    defaults: dict[str, str] = {}
    for field in msgspec.structs.fields(kind):
        key = prefix + field.name
        struct, many = _struct(field.type)
        default = "required" if field.required else _format_default(field.default, key)
        if struct is None or many or field.required or field.default is None:
            defaults[key] = default
        if struct is not None:
            defaults |= actual_defaults(struct, f"{key}[]." if many else f"{key}.")
    return defaults


def _struct(kind: Any) -> tuple[type[msgspec.Struct] | None, bool]:
    """Return the struct type that a field holds (or None), and whether the field holds several of them."""
    parts = getattr(kind, "__args__", ())
    for part in (kind, *parts):
        if isinstance(part, type) and not isinstance(part, types.GenericAlias) and issubclass(part, msgspec.Struct):
            return part, isinstance(kind, types.GenericAlias)
    return None, False


def _format_default(default: Any, key: str) -> str:
    if default is None:
        return "none"
    if key in ("steering.mark", "steering.mask"):
        return f"{default:#x}"
    if isinstance(default, tuple):
        return "[" + ", ".join(map(format_value, default)) + "]"
    return "{}" if default == {} or default is msgspec.NODEFAULT else format_value(default)


@pytest.mark.parametrize(
    ("section", "kind"), [("The agent", AgentConfig), ("The controller", ControllerConfig)], ids=["agent", "controller"]
)
def test_every_setting_is_documented_with_its_default(section: str, kind: type[msgspec.Struct]) -> None:
    # The sensor thresholds have their own table, which test_metrics.py checks.
    sensors = {f"thresholds[].{sensor.key}" for sensor in SENSORS}
    assert documented_defaults(section) == {
        key: default for key, default in actual_defaults(kind).items() if key not in sensors
    }


every_document = pytest.mark.parametrize(
    "document",
    sorted(path.relative_to(REPOSITORY) for path in [*REPOSITORY.glob("*.md"), *REPOSITORY.glob("docs/**/*.md")]),
    ids=str,
)


@every_document
def test_docs_contain_no_merge_conflict_markers(document: Path) -> None:
    assert not re.findall(r"^(?:<<<<<<<|>>>>>>>) .*", (REPOSITORY / document).read_text(), re.MULTILINE)


TEXT_SUFFIXES = ("", ".py", ".toml", ".yml", ".service", ".conf", ".cfg")


def anchors(document: Path) -> set[str]:
    """Return the anchors that GitHub generates for the headings of a page."""
    slugs: set[str] = set()
    prose = re.sub(r"^```.*?^```", "", document.read_text(), flags=re.MULTILINE | re.DOTALL)
    for heading in re.findall(r"^#+ +(.+)$", prose, re.MULTILINE):
        title = re.sub(r"\[([^\]]+)\]\([^)]*\)", r"\1", heading).lower()
        slug = re.sub(r"[^\w\- ]", "", title).replace(" ", "-")
        duplicates = sum(1 for existing in slugs if re.fullmatch(re.escape(slug) + r"(-\d+)?", existing))
        slugs.add(f"{slug}-{duplicates}" if duplicates else slug)
    return slugs


@every_document
def test_links_in_docs_point_to_existing_files_and_anchors(document: Path) -> None:
    missing = []
    for link in re.findall(r"\]\(([^)\s]+)\)", (REPOSITORY / document).read_text()):
        target, _, anchor = link.partition("#")
        file = REPOSITORY / document.parent / target if target else REPOSITORY / document
        if "://" in link:
            continue
        if not file.exists() or (anchor and anchor not in anchors(file)):
            missing.append(link)
    assert not missing


def test_readme_links_to_every_docs_page() -> None:
    table = re.findall(r"\]\((?:https://[^)#\s]+/)?((?:docs/)?[\w.-]+)\)", (REPOSITORY / "README.md").read_text())
    pages = {path.relative_to(REPOSITORY).as_posix() for path in REPOSITORY.glob("docs/*.md")}
    assert not pages - set(table)


def modules() -> list[Path]:
    """Return the paths of the project's Python files, relative to the repository."""
    roots = ("protocol", "runtime", "agent", "controller", "install", "demo", "ansible", "packaging", "tests", "bench")
    return [path.relative_to(REPOSITORY) for root in roots for path in (REPOSITORY / root).rglob("*.py")]


def test_architecture_doc_names_only_existing_modules() -> None:
    existing = "\0".join(f"/{path}" for path in modules()) + "\0"
    named = re.findall(r"`([\w./]+(?:\.py|/))`", (REPOSITORY / "docs/architecture.md").read_text())
    assert len(named) > 50
    assert not [name for name in named if f"/{name}" + ("" if name.endswith("/") else "\0") not in existing]


def test_docs_pages_referenced_from_code_exist() -> None:
    roots = (
        "protocol",
        "runtime",
        "agent",
        "controller",
        "install",
        "demo",
        "ansible",
        "packaging",
        "scripts",
        "bench",
    )
    files = [
        file
        for root in roots
        for file in (REPOSITORY / root).rglob("*")
        if file.suffix in TEXT_SUFFIXES and file.is_file()
    ]
    pattern = r"\b(docs/[\w./-]+\.md)\b(?:#([\w-]+))?"
    named = {link for file in files for link in re.findall(pattern, file.read_text())}
    assert len(named) > 5
    assert not [page for page, _ in sorted(named) if not (REPOSITORY / page).exists()]
    assert not [(page, anchor) for page, anchor in named if anchor and anchor not in anchors(REPOSITORY / page)]


# --- quoted commands -------------------------------------------------------------------------------------------------


COMMAND = re.compile(r"(?:vagus-agent|vagus-controller|vagusctl|ansible-playbook|(?:scripts|bench)/[a-z-]+)(?: .*)?")
DOCUMENTS = [REPOSITORY / "README.md", REPOSITORY / "CONTRIBUTING.md", *sorted((REPOSITORY / "docs").glob("*.md"))]


VAGUSCTL = typer.main.get_command(vagusctl)
PARSERS = {
    "vagus-agent": agent_commands._build_parser,
    "vagus-controller": controller_commands._build_parser,
    "scripts/build-release": build_release._parser,
}


def commands() -> Iterator[tuple[str, list[str]]]:
    """Yield (document name, arguments) for every vagus command in the docs' code blocks and inline code."""
    for document in DOCUMENTS:
        text = document.read_text()
        fenced = re.findall(r"^```(\w*)\n(.*?)^```", text, re.MULTILINE | re.DOTALL)
        blocks = [block for language, block in fenced if language in ("", "sh")]
        lines = [line for block in blocks for line in block.replace("\\\n", " ").splitlines()]
        inline = re.findall(r"`([^`\n]+)`", re.sub(r"^```.*?^```", "", text, flags=re.MULTILINE | re.DOTALL))
        for line in (*lines, *inline):
            for part in re.split(r" *(?:&&|;|\||  #|>) *", line.split(" # ")[0].strip()):
                command = part.removeprefix("sudo ").removeprefix("/opt/vagus/current/bin/")
                if COMMAND.fullmatch(command) and "…" not in command and "|" not in command:
                    yield document.name, shlex.split(command)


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


def command_error(command: list[str]) -> str:
    """Return why `command` is invalid, or "" if it is valid."""
    program, *arguments = command
    if program == "vagusctl":
        try:
            VAGUSCTL.main([*arguments, "--help"], "vagusctl")
        except SystemExit as exit_error:
            return "its parser does not take that" if exit_error.code else ""
    if program in PARSERS:
        try:
            PARSERS[program]().parse_args(arguments)
        except SystemExit as exit_error:
            return "its parser does not take that" if exit_error.code else ""
        return ""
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


def test_every_command_in_the_docs_is_valid() -> None:
    documented_commands = list(commands())
    assert len(documented_commands) > 50
    assert not [
        (document, command, error) for document, command in documented_commands if (error := command_error(command))
    ]
