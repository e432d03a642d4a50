"""Tests `scripts/test --since`: which changes it finds, which tests it selects, and that its table is complete."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from affected.changes import Change, GitError, Kind, changes_since, kind_of
from affected.selection import Selector, load_table, matches, tier_of
from affected.users import IMPORT_ROOTS
from support.sources import REPOSITORY

TABLE = load_table()
CORE = "controller/vagus_controller/core"
DEFAULT_TIERS = {"unit", "sim", "contract", "browser", "lab", "rollout"}


@pytest.fixture(scope="module")
def files() -> list[str]:
    """List the repository's files without git, because the unit tests also run in a copy that is not a clone."""
    ignored = [line.strip("/") for line in (REPOSITORY / ".gitignore").read_text().splitlines()] + [".git"]
    patterns = [pattern for name in ignored for pattern in (name, f"*/{name}")]
    found = []
    for folder, folders, names in os.walk(REPOSITORY):
        here = Path(folder).relative_to(REPOSITORY)
        folders[:] = [name for name in folders if not matches(str(here / name), patterns)]
        found += [path for name in names if not matches(path := str(here / name), patterns)]
    # Leave out stray files at the top, such as logs, and the hidden folders of editors and other tools.
    ours = r"(\w|\.ci).*/.*|[^/]*\.(md|toml)|LICENSE|\.gitignore|\.python-version"
    return sorted(path for path in found if re.fullmatch(ours, path))


@pytest.fixture(scope="module")
def selector(files: list[str]) -> Selector:
    return Selector(REPOSITORY, files, TABLE)


def selected(selector: Selector, path: str, kind: Kind = Kind.CODE) -> set[str]:
    return {test.removeprefix("tests/") for test in selector.choose(Change(path, kind)).tests}


# --- The table -------------------------------------------------------------------------------------------------------


def test_every_file_has_a_row(files: list[str]) -> None:
    patterns = [pattern for row in TABLE.rows for pattern in row.paths]
    assert [file for file in files if not matches(file, patterns)] == [], "add them to tests/affected/table.toml"


@pytest.mark.slow
def test_table_names_only_existing_files(files: list[str], selector: Selector) -> None:
    rows = (*TABLE.rows, TABLE.help_texts)
    paths = {pattern for row in rows for pattern in row.paths}
    tests = {*TABLE.always, *(pattern for row in rows for pattern in row.tests)}
    for patterns, candidates in ((paths, files), (tests, selector.tests)):
        assert [pattern for pattern in patterns if not any(matches(file, [pattern]) for file in candidates)] == []


def test_no_row_is_hidden_by_those_above_it(files: list[str]) -> None:
    used = {next((row.name for row in TABLE.rows if matches(file, row.paths)), None) for file in files}
    assert [row.name for row in TABLE.rows if row.name not in used] == []


def test_every_on_demand_file_is_the_subject_of_a_row(selector: Selector) -> None:
    patterns = [pattern for row in TABLE.rows for pattern in row.tests]
    assert [test for test in selector.tests if not matches(test, patterns)] == [], "see tests/affected/table.toml"


def test_import_roots_are_those_of_the_project() -> None:
    tools = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())["tool"]
    assert {f"{folder}/" for folder in tools["pytest"]["ini_options"]["pythonpath"]} <= set(IMPORT_ROOTS)
    assert {f"{file.parents[1].name}/" for file in REPOSITORY.glob("*/vagus_*/*.py")} <= set(IMPORT_ROOTS)


@pytest.mark.parametrize(
    ("path", "tiers", "words"),
    [
        (f"{CORE}/notifications/policy.py", ("lab", "rollout"), r"\bnotifications?\b|webhook|inbox"),
        (f"{CORE}/incidents/lifecycle.py", ("lab", "rollout"), r"\bincidents\b"),
        (f"{CORE}/detect/machine/cpu.py", ("lab", "rollout"), r"\bincidents\b"),
        (
            f"{CORE}/incidents/lifecycle.py",
            ("browser",),
            r"import.*\bscenes\b|browser\.(scenes|gallery|reference_fleet)",
        ),
    ],
)
def test_rows_that_leave_out_fleets_keep_those_that_read_their_subject(
    selector: Selector, path: str, tiers: tuple[str, ...], words: str
) -> None:
    candidates = (test for test in selector.tests if tier_of(test) in tiers)
    readers = {test.removeprefix("tests/") for test in candidates if re.search(words, (REPOSITORY / test).read_text())}
    assert readers
    assert readers - selected(selector, path) == set(), "add them to a set in tests/affected/table.toml"


# --- The selection ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("path", "kind", "wanted", "unwanted"),
    [
        (f"{CORE}/engine.py", Kind.DOCSTRINGS, "unit/project/test_docs.py", "unit/controller/ sim/ contract/ lab/"),
        ("controller/vagus_controller/ctl/app.py", Kind.DOCSTRINGS, "unit/controller/ctl/test_help_pages.py", "lab/"),
        ("controller/vagus_controller/ctl/app.py", Kind.COMMENTS, "unit/project/test_docs.py", "contract/"),
        ("docs/alerts.md", Kind.PROSE, "sim/engine/test_health.py", "contract/ lab/"),
        ("docs/install.md", Kind.PROSE, "unit/project/test_documented_steps.py", "rollout/"),
        ("docs/install.md", Kind.STEPS, "rollout/test_joining.py ansible/test_home.py", "lab/"),
        ("README.md", Kind.STEPS, "ansible/test_readme.py", "lab/"),
        ("docs/ansible.md", Kind.STEPS, "ansible/test_quick_start.py", "lab/"),
        ("docs/alert-rules.yaml", Kind.CODE, "contract/controller/api/test_alert_rules.py", "lab/"),
        (
            f"{CORE}/notifications/news.py",
            Kind.CODE,
            "sim/engine/test_engine.py sim/test_days.py contract/test_rollback.py lab/test_outages.py",
            "unit/agent/failover/routing/ contract/agent/failover/routing/ lab/test_steering.py",
        ),
        (
            f"{CORE}/detect/link/status.py",
            Kind.CODE,
            "lab/test_failover.py sim/test_sim.py",
            "unit/agent/failover/routing/",
        ),
        (
            "agent/vagus_agent/workloads/history.py",
            Kind.CODE,
            "sim/engine/test_containers.py ansible/test_workloads.py",
            "contract/controller/accounts/",
        ),
        ("controller/vagus_controller/api/static/nodes.js", Kind.CODE, "browser/test_fleet.py", "sim/"),
        ("tests/lab/outages.py", Kind.CODE, "lab/test_outages.py tailscale/test_outage_table.py", "lab/test_page.py"),
        ("tests/lab/test_page.py", Kind.CODE, "lab/test_page.py", "lab/test_outages.py"),
        ("tests/browser/flaws.js", Kind.CODE, "browser/test_finish.py", "lab/test_outages.py"),
        # Only a conftest.py imports this file for the tests of the kernel.
        ("tests/contract/api_harness.py", Kind.CODE, "contract/agent/base/kernel/test_connections.py", "sim/"),
        ("tests/support/seeds.toml", Kind.CODE, "sim/test_sim.py unit/protocol/test_codec.py", "none"),
    ],
)
def test_change_selects_the_tests_that_it_can_break(
    selector: Selector, path: str, kind: Kind, wanted: str, unwanted: str
) -> None:
    tests = selected(selector, path, kind)
    assert set(wanted.split()) - tests == set()
    assert [test for test in tests if matches(test, unwanted.split())] == []


@pytest.mark.parametrize("path", ["new-folder/program.py", "tests/lab/new-data.json"])
def test_unknown_path_selects_all_default_tiers(selector: Selector, path: str) -> None:
    everything = {test for test in selector.tests if tier_of(test) in DEFAULT_TIERS}
    assert selector.choose(Change(path, Kind.CODE)).tests == everything


# --- The changes -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("name", "old", "new", "kind"),
    [
        ("a.py", "x = f(1)", "# Why.\nx = f(\n    1,  # One.\n)", Kind.COMMENTS),
        ("a.py", 'class A:\n def f(): "Old."; pass', '"New."\nclass A:\n "New."\n def f(): pass', Kind.DOCSTRINGS),
        ("a.py", '"Old."\nprint(__doc__)', '"New."\nprint(__doc__)', Kind.CODE),
        ("a.py", 'x = "# old"', 'x = "# new"', Kind.CODE),
        ("a.py", "x = 1", "x = 1.0", Kind.CODE),
        ("a.py", "x = 1", "x = (", Kind.CODE),
        ("a.py", "#!/usr/bin/python3\n", "#!/bin/sh\n", Kind.CODE),
        ("a.md", "# A\nOld.\n## B\n```\nls\n```\n", "# A\nNew.\n## B\n```\nls\n```\n", Kind.PROSE),
        ("a.md", "## B\nOn austin:\n```\nls\n```\n", "## B\nOn tokyo:\n```\nls\n```\n", Kind.STEPS),
        ("a.md", "## B\n```\n# a\nls\n# b\n```\n", "## B\n```\n# a\nrm\n# b\n```\n", Kind.STEPS),
    ],
)
def test_kind_of_change_separates_prose_from_behaviour(name: str, old: str, new: str, kind: Kind) -> None:
    assert kind_of(name, old.encode(), new.encode()) == kind


def git(folder: Path, *arguments: str) -> None:
    options = ("-c", "user.name=Test", "-c", "user.email=test@example.org", "-c", "commit.gpgsign=false")
    subprocess.run(["git", "-C", folder, *options, *arguments], check=True, capture_output=True)


def commit(folder: Path, contents: dict[str, str]) -> None:
    for name, text in contents.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    for arguments in (("init",), ("add", "."), ("commit", "-m", "A change")):
        git(folder, *arguments)


def test_committed_staged_unstaged_and_untracked_changes_all_count(tmp_path: Path) -> None:
    names = ("committed", "deleted", "edited", "executable", "old name", "same")
    commit(tmp_path, {".gitignore": "*.log"} | {f"{name}.py": "x = 1" for name in names})
    commit(tmp_path, {"committed.py": "x = 2"})
    git(tmp_path, "mv", "old name.py", "new näme.py")
    (tmp_path / "deleted.py").unlink()
    (tmp_path / "edited.py").write_text("x = 1  # One.")
    (tmp_path / "executable.py").chmod(0o755)
    for name in ("untracked.py", "ignored.log"):
        (tmp_path / name).touch()
    code = ("committed", "deleted", "executable", "new näme", "old name", "untracked")
    expected = {f"{name}.py": Kind.CODE for name in code} | {"edited.py": Kind.COMMENTS}
    assert dict(changes_since(tmp_path, "HEAD~")) == expected
    assert changes_since(tmp_path, "HEAD~..HEAD") == [Change("committed.py", Kind.CODE)]


def test_missing_commit_is_explained(tmp_path: Path) -> None:
    with pytest.raises(GitError, match="needs a git clone"):
        changes_since(tmp_path, "HEAD")
    for text in ("old", "new"):
        commit(tmp_path / "full", {"file": text})
    git(tmp_path, "clone", "--depth=1", (tmp_path / "full").as_uri(), "shallow")
    with pytest.raises(GitError, match=r"no commit 'mian'\. Name a commit"):
        changes_since(tmp_path / "full", "mian")
    with pytest.raises(GitError, match="git fetch --unshallow"):
        changes_since(tmp_path / "shallow", "HEAD~")


# --- The command -----------------------------------------------------------------------------------------------------


@pytest.fixture
def project(tmp_path: Path) -> Path:
    """Provide a clone with the real scripts and a tiny test suite."""
    for name in ("scripts", "tests/affected", "tests/support"):
        shutil.copytree(REPOSITORY / name, tmp_path / name)
    for name in (".gitignore", "pyproject.toml", "tests/conftest.py"):
        shutil.copy(REPOSITORY / name, tmp_path / name)
    # Reuse the running environment instead of installing another.
    with (tmp_path / "scripts/lib").open("a") as lib:
        lib.write(f"need_packages() {{ :; }}\nmake_venv() {{ :; }}\nPYTHON={shlex.quote(sys.executable)}\n")
        lib.write(
            f"require_python() {{ BASE_PYTHON=$PYTHON; }}\nexport PYTHONPATH={shlex.quote(f'{REPOSITORY}/tests')}\n"
        )
    test = "def test_it():\n    from helper import WORKS\n    assert WORKS\n"
    tests = {"tests/sim/test_user.py": test, "tests/kernel/test_user.py": test, "tests/sim/test_other.py": "1 / 0"}
    commit(tmp_path, {"tests/helper.py": "WORKS = True", **tests})
    return tmp_path


def run(project: Path, arguments: str) -> tuple[int, str]:
    command = [project / "scripts/test", *arguments.split()]
    result = subprocess.run(command, capture_output=True, text=True, timeout=600, check=False)
    return result.returncode, result.stdout + result.stderr


@pytest.mark.slow
def test_command_runs_only_the_users_of_a_deleted_file_and_names_the_on_demand_ones(project: Path) -> None:
    code, output = run(project, "--since HEAD")
    assert (code, "no file has changed" in output) == (0, True)
    (project / "tests/helper.py").unlink()
    code, listing = run(project, "--since=HEAD --list")
    assert code == 0
    assert re.search(r"Selected:\n  sim: test_user.py\n\n.*not run.*\n  kernel: all files\n$", listing)
    code, output = run(project, "--since HEAD")
    assert (code, output.startswith(listing)) == (1, True)
    assert re.findall(r"^(\w+) +0 passed +(\d) failed", output, re.MULTILINE) == [("sim", "1"), ("total", "1")]


@pytest.mark.slow
@pytest.mark.parametrize("arguments", ["--since", "--since=", "--since --list", "--list", "--since mian"])
def test_wrong_usage_is_an_error_with_one_line(project: Path, arguments: str) -> None:
    code, output = run(project, arguments)
    assert (code, len(output.splitlines())) == (2, 1), output
