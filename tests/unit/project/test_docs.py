"""Tests that the documentation matches the code: settings, defaults, links and commands."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import pytest

from reference_tables.pages import REFERENCE, outdated_pages
from reference_tables.table import MismatchError
from support.sources import REPOSITORY, ROOTS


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


def test_index_lists_every_decision_record_by_its_title() -> None:
    folder = REPOSITORY / "docs/contributing/decisions"
    titles = {page.name: page.read_text().splitlines()[0].removeprefix("# ") for page in folder.glob("[0-9]*.md")}
    listed = re.findall(r"^- (.*)", (folder / "README.md").read_text(), re.MULTILINE)
    assert set(listed) == {f"[{title}]({name})" for name, title in titles.items()}


def test_pages_of_the_guide_and_recipes_are_short() -> None:
    assert not [page for page in guide_and_recipes() if len(page.read_text().split()) > 1500]
    assert sum(len(page.read_text().split()) for page in guide_and_recipes()) < 17_500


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
    roots = (*ROOTS, "ansible", "packaging", "tests", "bench")
    return [path.relative_to(REPOSITORY) for root in roots for path in (REPOSITORY / root).rglob("*.py")]


def test_maps_of_the_code_name_only_existing_modules() -> None:
    existing = "\0".join(f"/{path}" for path in modules()) + "\0"
    pages = (
        REPOSITORY / "docs/contributing" / name
        for name in ("architecture.md", "internals.md", "formats.md", "simulation.md")
    )
    named = re.findall(r"`([\w./]+(?:\.py|/))`", "".join(page.read_text() for page in pages))
    assert len(named) > 50
    assert not [name for name in named if f"/{name}" + ("" if name.endswith("/") else "\0") not in existing]


def test_docs_pages_referenced_from_code_exist() -> None:
    roots = (*ROOTS, "ansible", "packaging", "scripts", "bench")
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
