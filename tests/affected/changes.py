"""Asks git which files have changed, and whether each change is to behaviour or only to prose."""

from __future__ import annotations

import ast
import re
import subprocess
from enum import StrEnum
from pathlib import Path
from typing import Final, NamedTuple

_DOCUMENTED: Final = (ast.Module, ast.ClassDef, ast.FunctionDef, ast.AsyncFunctionDef)
# A heading, or a fenced block, whose lines may look like headings.
_HEADING_OR_BLOCK: Final = re.compile(rb"^ *```.*?^ *```|^(#+ )", re.MULTILINE | re.DOTALL)


class GitError(Exception):
    """The changes cannot be listed. The message gives the cause and the remedy."""


class Kind(StrEnum):
    CODE = "code"
    DOCSTRINGS = "docstrings"
    COMMENTS = "comments"
    # A Markdown page, in a section that has a code block. Some tests run these blocks.
    STEPS = "steps"
    PROSE = "prose"


class Change(NamedTuple):
    path: str
    kind: Kind


def changes_since(root: Path, revisions: str) -> list[Change]:
    """Return the changes from REV to the working tree, or from A to B for `A..B`. A rename counts as two changes."""
    first, is_range, last = revisions.partition("..")
    start, end = _resolve(root, first), _resolve(root, last or "HEAD") if is_range else None
    fields = _git(root, "diff", "--raw", "-z", "--no-renames", start, *([end] if end else []), "--").split(b"\0")
    changes = {}
    for description, name in zip(fields[:-1:2], fields[1::2], strict=True):
        old_mode, new_mode = description.lstrip(b":").split()[:2]
        path, kind = name.decode(errors="replace"), Kind.CODE
        # The modes also differ if the file was added or deleted. Those of regular files begin with 100.
        if old_mode == new_mode and old_mode.startswith(b"100") and path.endswith((".py", ".md")):
            new = _git(root, "cat-file", "blob", f"{end}:{path}") if end else (root / path).read_bytes()
            kind = kind_of(path, _git(root, "cat-file", "blob", f"{start}:{path}"), new)
        changes[path] = kind
    if not end:
        changes |= dict.fromkeys(_list_files(root, "--others"), Kind.CODE)
    return [Change(path, kind) for path, kind in sorted(changes.items())]


def present_files(root: Path) -> list[str]:
    """Return the files of the working tree that git does not ignore."""
    return sorted({path for path in _list_files(root, "--cached", "--others") if (root / path).is_file()})


def kind_of(path: str, old: bytes, new: bytes) -> Kind:
    """Compare two versions of a Python file or a Markdown page."""
    if path.endswith(".md"):
        return Kind.PROSE if _sections_with_blocks(old) == _sections_with_blocks(new) else Kind.STEPS
    try:
        trees = ast.parse(old), ast.parse(new)
    except (SyntaxError, ValueError):
        return Kind.CODE
    if _shebang(old) != _shebang(new):
        return Kind.CODE
    if ast.dump(trees[0]) == ast.dump(trees[1]):
        return Kind.COMMENTS
    # A program that reads its own docstring prints it as its help.
    if b"__doc__" not in new and _dump_without_docstrings(trees[0]) == _dump_without_docstrings(trees[1]):
        return Kind.DOCSTRINGS
    return Kind.CODE


def _shebang(source: bytes) -> bytes:
    return source.partition(b"\n")[0] if source.startswith(b"#!") else b""


def _dump_without_docstrings(tree: ast.Module) -> str:
    for node in ast.walk(tree):
        if isinstance(node, _DOCUMENTED) and ast.get_docstring(node) is not None:
            del node.body[0]
    return ast.dump(tree)


def _sections_with_blocks(page: bytes) -> list[bytes]:
    starts = [0, *(match.start() for match in _HEADING_OR_BLOCK.finditer(page) if match[1])]
    sections = (page[start:end] for start, end in zip(starts, [*starts[1:], len(page)], strict=True))
    return [section for section in sections if b"```" in section]


def _resolve(root: Path, revision: str) -> str:
    is_shallow = _git(root, "rev-parse", "--is-shallow-repository").strip() == b"true"
    try:
        commit = _git(root, "rev-parse", "--verify", "--end-of-options", f"{revision}^{{commit}}")
    except GitError:
        remedy = (
            "This clone is shallow: run `git fetch --unshallow` to get the older commits."
            if is_shallow
            else "Name a commit, a branch or a tag, such as HEAD or origin/main."
        )
        raise GitError(f"git knows no commit {revision!r}. {remedy}") from None
    return commit.decode().strip()


def _list_files(root: Path, *options: str) -> list[str]:
    names = _git(root, "ls-files", "-z", "--exclude-standard", *options)
    return names.decode(errors="replace").split("\0")[:-1]


def _git(root: Path, *arguments: str) -> bytes:
    try:
        result = subprocess.run(["git", "-C", root, *arguments], capture_output=True, check=False)
    except FileNotFoundError:
        raise GitError("git is not installed. Install it with `sudo apt-get install git`.") from None
    if result.returncode != 0:
        reason = result.stderr.decode(errors="replace").strip()
        raise GitError(f"this needs a git clone, but `git {arguments[0]}` failed in {root}: {reason}")
    return result.stdout
