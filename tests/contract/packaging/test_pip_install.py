"""Tests vagus as installed by pip: the wheel in a fresh virtual environment outside the source tree.

Dependencies come from the test environment, so nothing is downloaded.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import sysconfig
import zipfile
from email.parser import Parser
from pathlib import Path

import pytest

from support.sources import REPOSITORY, ROOTS
from wheelhouse import Wheelhouse, default_cache

LIBRARIES = Path(sysconfig.get_path("purelib"))
# The libraries that `dependencies` in pyproject.toml installs when no extra is selected.
BASE_DEPENDENCIES = ("jeepney", "msgspec", "paho", "psutil", "pyroute2")
_BUILD = "import sys, hatchling.build as build; print(getattr(build, sys.argv[1])(sys.argv[2]))"


@pytest.fixture(scope="module")
def tools() -> Path:
    return Wheelhouse(default_cache(), lambda _: None).tools


@pytest.fixture(scope="module")
def source(tools: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Build the source distribution and return its unpacked directory."""
    folder = tmp_path_factory.mktemp("source")
    subprocess.run(["tar", "xf", _build(tools, "build_sdist", REPOSITORY, folder)], cwd=folder, timeout=60, check=True)
    (tree,) = (entry for entry in folder.iterdir() if entry.is_dir())
    return tree


@pytest.fixture(scope="module")
def wheel(tools: Path, source: Path) -> Path:
    """Build the wheel from the source distribution, which proves that the latter is complete."""
    return source.parent / _build(tools, "build_wheel", source, source.parent)


def _build(tools: Path, hook_name: str, tree: Path, out: Path) -> str:
    command = [str(tools), "-c", _BUILD, hook_name, str(out)]
    result = subprocess.run(command, cwd=tree, capture_output=True, text=True, timeout=120, check=False)
    assert result.returncode == 0, result.stderr
    return result.stdout.splitlines()[-1]


def install(tools: Path, wheel: Path, folder: Path) -> Path:
    """Install the wheel without dependencies into a new environment, and return its site-packages."""
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", folder], timeout=60, check=True)
    command = [tools, "-m", "pip", "--python", folder, "install", "-q", "--no-deps", "--no-index", wheel]
    subprocess.run(command, capture_output=True, timeout=120, check=True)
    (packages,) = folder.glob("lib/python*/site-packages")
    return packages


def run(folder: Path, program: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run an installed program by its full path from /, without activating the environment."""
    return subprocess.run(
        [folder / "bin" / program, *arguments],
        cwd="/",
        env={"PATH": os.defpath, "TMPDIR": str(folder), "LC_ALL": "C.UTF-8"},
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )


def test_the_wheel_has_every_file_of_the_packages(wheel: Path) -> None:
    tracked = subprocess.run(
        ["git", "ls-files", *ROOTS],
        cwd=REPOSITORY,
        capture_output=True,
        text=True,
        check=True,
    ).stdout.split()
    with zipfile.ZipFile(wheel) as archive:
        members = set(archive.namelist())
        (metadata_path,) = (name for name in members if name.endswith(".dist-info/METADATA"))
        metadata = Parser().parsestr(archive.read(metadata_path).decode())
    packaged = {path.partition("/")[2] for path in tracked if path.split("/")[1].startswith("vagus_")}
    assert len(packaged) > 150
    assert packaged <= members
    assert {path.partition("/")[0] for path in packaged} == {
        path.partition("/")[0] for path in packaged if path.endswith("/py.typed")
    }
    licences = [f"{metadata_path.rpartition('/')[0]}/licenses/{path}" for path in metadata.get_all("License-File", [])]
    assert len(licences) == 2
    assert set(licences) <= members
    # The description must have no Markdown links, because they would be broken on the package index.
    assert "](" not in metadata.get_payload()


def test_installed_demo_command_runs_a_fleet_that_fails_over(tools: Path, wheel: Path, tmp_path: Path) -> None:
    packages = install(tools, wheel, tmp_path / "there")
    # Add only the libraries. The test environment's own .pth files would put the source tree on the path.
    (packages / "libraries.pth").write_text(f"{LIBRARIES}\n")
    result = run(tmp_path / "there", "vagus-demo", "--once", "--json", str(tmp_path / "story.json"))
    assert result.returncode == 0, result.stdout + result.stderr
    report = json.loads((tmp_path / "story.json").read_text())
    assert report["held"] is True
    assert [step["name"] for step in report["steps"]] == ["fleet is up", "failover of every pair"]
    assert "austin ↔ tokyo: traffic on backup" in result.stdout
    assert f"{tmp_path}/there/bin/vagusctl status" in result.stdout
    assert not list((tmp_path / "there").glob("vagus-demo-*"))


def test_error_about_a_missing_optional_dependency_shows_the_pip_command(
    tools: Path, wheel: Path, tmp_path: Path
) -> None:
    packages = install(tools, wheel, tmp_path / "node")
    for name in BASE_DEPENDENCIES:
        (packages / name).symlink_to(LIBRARIES / name)
    assert run(tmp_path / "node", "vagus-agent", "--version").stdout.startswith("vagus-agent ")
    for program, extra in {"vagus-controller": "controller", "vagusctl": "controller", "vagus-demo": "demo"}.items():
        result = run(tmp_path / "node", program, "--help" if program != "vagus-demo" else "--once")
        (error,) = result.stderr.splitlines()
        assert result.returncode == 1
        assert error.startswith(f"{program}: ")
        assert error.endswith(f"install it: {tmp_path}/node/bin/python -m pip install 'vagus[{extra}]'")
