"""Keeps the words overlay, primary, standby and fallback out of the text that users read.

This checks the sources. browser/test_gallery.py checks text that is put together at run time.
"""

from __future__ import annotations

import re

import pytest

from support.sources import OLD_NETWORK_NAME, REPOSITORY, ROOTS, parsed, strings

CONTROLLER = REPOSITORY / "controller/vagus_controller"
# The commands that manage standby controllers may say "the standby".
STANDBY_COMMANDS = CONTROLLER / "maintenance"


def old_names(text: str) -> set[str]:
    """Return the old names in `text`. A string without a space is an identifier, and may have any name."""
    return set(re.findall(OLD_NETWORK_NAME, text)) if " " in text else set()


def test_search_finds_old_names_but_not_identifiers_or_standby_controllers() -> None:
    assert len(old_names("Overlay down: the primary's standby is a fallback.")) == 4
    assert not old_names("a--b/overlay, --to overlay, vagus-fallback, a standby controller is on standby")


@pytest.mark.slow
@pytest.mark.parametrize("root", [*ROOTS, "ansible"])
def test_messages_use_no_old_name(root: str) -> None:
    assert not [
        f"{file.name}: {text}"
        for file in (REPOSITORY / root).rglob("*.py")
        for text in strings(parsed(file))
        if old_names(text) - ({"standby"} if file.parent == STANDBY_COMMANDS else set())
    ]


def test_page_uses_no_old_name() -> None:
    texts = []
    for file in CONTROLLER.glob("api/static/*.js"):
        code = re.sub(r"(?ms)^ *//.*?$|/\*.*?\*/", "", file.read_text())
        texts += [text for _, text in re.findall(r"(['`])(.*?)\1", code)]
    for file in CONTROLLER.glob("api/templates/*.html"):
        texts += re.split(r"<[^>]*>", file.read_text())
    assert "Approve the move" in texts
    assert not [text for text in texts if old_names(text)]


def test_guide_and_command_help_use_no_old_name() -> None:
    docs = REPOSITORY / "docs"
    files = [REPOSITORY / "README.md", *docs.glob("*.md"), docs / "reference/commands.md"]
    lines = [line for file in files for line in file.read_text().splitlines() if "vagus-controller standby" not in line]
    assert not [line for line in lines if old_names(line)]
