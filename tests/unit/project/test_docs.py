"""Tests that the documentation matches the code: settings, defaults, links and commands."""

from __future__ import annotations

import argparse
import re
import shlex
import shutil
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest
import typer.main
import yaml

import build_release
from reference_tables.pages import REFERENCE, outdated_pages
from reference_tables.table import MismatchError
from sources import REPOSITORY
from vagus_agent import __main__ as agent_commands
from vagus_controller import __main__ as controller_commands
from vagus_controller.ctl.main import app as vagusctl


def test_generated_reference_is_current() -> None:
    assert not list(outdated_pages()), "run scripts/update-reference"


def test_generator_repairs_an_edited_table_at_any_terminal_width(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLUMNS", "20")
    page = shutil.copytree(REFERENCE, tmp_path / "reference") / "agent-settings.md"
    text = page.read_text()
    page.write_text(text.replace("| `5180` |", "| `1` |"))
    assert outdated_pages(page.parent) == {page: text}


def test_generator_names_settings_that_lack_an_explanation_or_do_not_exist(tmp_path: Path) -> None:
    meanings = (REFERENCE / "meanings.toml").read_text()
    (tmp_path / "meanings.toml").write_text(meanings.replace('"state_dir"', '"data_dir"'))
    with pytest.raises(MismatchError, match="add state_dir, remove data_dir"):
        outdated_pages(tmp_path)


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
    """Return the anchors that GitHub generates for the headings of a page, and the explicit ones."""
    slugs: set[str] = set()
    prose = re.sub(r"^```.*?^```", "", document.read_text(), flags=re.MULTILINE | re.DOTALL)
    for heading in re.findall(r"^#+ +(.+)$", prose, re.MULTILINE):
        title = re.sub(r"\[([^\]]+)\]\([^)]*\)", r"\1", heading).lower()
        slug = re.sub(r"[^\w\- ]", "", title).replace(" ", "-")
        duplicates = sum(1 for existing in slugs if re.fullmatch(re.escape(slug) + r"(-\d+)?", existing))
        slugs.add(f"{slug}-{duplicates}" if duplicates else slug)
    return slugs | set(re.findall(r'<a id="([\w-]+)">', prose))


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


def linked_files(text: str, folder: Path) -> set[Path]:
    return {folder / link for link in re.findall(r"\]\(([^)#\s]+)", text)}


def guide_and_recipes() -> set[Path]:
    """Return the pages in the README's tables of contents."""
    section = (REPOSITORY / "README.md").read_text().split("\n## Documentation\n")[1]
    return linked_files("".join(re.findall(r"^\|.*", section, re.MULTILINE)), REPOSITORY)


def test_every_page_is_in_a_table_of_contents() -> None:
    index = REPOSITORY / "docs/README.md"
    pages = {*REPOSITORY.glob("docs/*.md"), *REPOSITORY.glob("docs/*/*.md")} - {index}
    assert not pages - guide_and_recipes() - linked_files(index.read_text(), index.parent)


def test_pages_of_the_guide_and_recipes_are_short() -> None:
    assert not [page for page in guide_and_recipes() if len(page.read_text().split()) > 1500]


# The pages and anchors that released programs name in their messages and example files.
RELEASED_LINKS = {
    "alerts.md": (),
    "ansible.md": (),
    "configuration.md": (),
    "install.md": ("install-a-release", "install-by-hand"),
    "interfaces.md": (),
    "k3s.md": (),
    "maintenance.md": ("add-a-standby-controller", "change-keys-without-ansible", "history-in-postgresql", "upgrade"),
    "networks.md": (),
}


@pytest.mark.parametrize("page", RELEASED_LINKS)
def test_links_that_released_programs_print_still_work(page: str) -> None:
    assert set(RELEASED_LINKS[page]) <= anchors(REPOSITORY / "docs" / page)


def modules() -> list[Path]:
    """Return the paths of the project's Python files, relative to the repository."""
    roots = ("protocol", "runtime", "agent", "controller", "install", "demo", "ansible", "packaging", "tests", "bench")
    return [path.relative_to(REPOSITORY) for root in roots for path in (REPOSITORY / root).rglob("*.py")]


def test_architecture_doc_names_only_existing_modules() -> None:
    existing = "\0".join(f"/{path}" for path in modules()) + "\0"
    named = re.findall(r"`([\w./]+(?:\.py|/))`", (REPOSITORY / "docs/contributing/architecture.md").read_text())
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
DOCUMENTS = [
    REPOSITORY / "README.md",
    REPOSITORY / "CONTRIBUTING.md",
    *sorted(REPOSITORY.glob("docs/*.md")),
    *sorted(REPOSITORY.glob("docs/*/*.md")),
]


VAGUSCTL = typer.main.get_command(vagusctl)
PARSERS = {
    "vagus-agent": agent_commands._build_parser,
    "vagus-controller": controller_commands._build_parser,
    "scripts/build-release": build_release._parser,
}


@cache
def parser_of(program: str) -> argparse.ArgumentParser:
    return PARSERS[program]()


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
            parser_of(program).parse_args(arguments)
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
