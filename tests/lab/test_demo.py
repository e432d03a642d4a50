"""Tests the demo, the first command in the README, as a user runs it."""

from __future__ import annotations

import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path

import pytest

from vagus_lab.ports import free_port

ROOT = Path(__file__).parents[2]


@pytest.mark.alone
def test_demo_runs_to_completion_and_all_its_checks_pass(tmp_path: Path) -> None:
    figures, port = tmp_path / "story.json", free_port()
    done = subprocess.run(
        [ROOT / "scripts/demo", "--once", "--port", str(port), "--json", str(figures)],
        capture_output=True,
        text=True,
        timeout=300,
        stdin=subprocess.DEVNULL,
        check=False,
    )
    story = json.loads(figures.read_text()) if figures.exists() else {"held": None, "steps": []}
    claims = [step for step in story["steps"] if step["held"] is not None]
    assert claims, done.stdout + done.stderr
    assert [step["claim"] for step in claims if not step["held"]] == [], done.stdout + done.stderr
    assert done.returncode == 0, done.stdout + done.stderr
    assert f"Web page: http://127.0.0.1:{port} " in done.stdout
    assert [step["figures"]["failovers"] for step in story["steps"] if "failovers" in step["figures"]] == [10]
    assert max(map(len, done.stdout.splitlines())) <= 80


def test_demo_cleans_up_processes_and_files_on_any_exit_signal(tmp_path: Path) -> None:
    """This must also work if the demo inherits an ignored SIGINT, as background jobs of a script do."""
    signals = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    background = ["sh", "-c", 'trap "" INT; exec "$0" "$@"', ROOT / ".venv/bin/python", ROOT / "lab/vagus_lab/demo.py"]
    with contextlib.ExitStack() as stack:
        demos = []
        for ends in signals:
            directory = tmp_path / ends.name
            directory.mkdir()
            demo = subprocess.Popen(
                [*background, "--local"],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=stack.enter_context((directory / "told").open("wb")),
                text=True,
                env={**os.environ, "TMPDIR": str(directory)},
                start_new_session=True,
            )
            demos.append(stack.enter_context(demo))
            stack.callback(demo.kill)
        for ends, demo in zip(signals, demos, strict=True):
            assert demo.stdout is not None
            assert any("Press Ctrl-C to stop." in line for line in demo.stdout)
            os.killpg(demo.pid, ends)
            assert demo.wait(30) == 128 + ends
            assert "Traceback" not in (tmp_path / ends.name / "told").read_text()
            with pytest.raises(ProcessLookupError):
                os.killpg(demo.pid, 0)
            assert [each.name for each in (tmp_path / ends.name).iterdir()] == ["told"]


def test_demo_prompt_cuts_and_restores_the_overlay() -> None:
    ours, theirs = os.openpty()
    try:
        demo = subprocess.Popen(
            [ROOT / ".venv/bin/vagus-demo"], stdin=theirs, stdout=subprocess.PIPE, text=True, start_new_session=True
        )
        os.write(ours, b"cut austin\nmend\nquit\n")
        told, _ = demo.communicate(timeout=120)
    finally:
        os.close(ours)
        os.close(theirs)
    assert demo.returncode == 0, told
    _, cut, mended = (part.splitlines() for part in re.split("The overlay (?:dies|works)", told))
    assert len([line for line in cut if line.endswith("traffic on backup") and "austin" in line]) == 2
    assert len([line for line in mended if line.endswith("traffic on overlay")]) == 3


def test_demo_runs_without_network_namespaces_or_network() -> None:
    bare = "ip link set lo up && exec setpriv --bounding-set=-sys_admin --inh-caps=-all "
    done = subprocess.run(
        ["unshare", "--net", "sh", "-c", f'{bare} "$0" --once', ROOT / ".venv/bin/vagus-demo"],
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert "network namespaces on this system (Operation not permitted)" in done.stdout


def test_demo_falls_back_to_local_mode_without_root() -> None:
    """Run as `nobody`, with a capability to read root's virtual environment, which may be under /root."""
    may_look = ("--inh-caps", "+dac_read_search", "--ambient-caps", "+dac_read_search")
    nobody = ["setpriv", "--reuid", "nobody", "--regid", "nogroup", "--clear-groups", *may_look]
    port = free_port()
    # Avoid pytest's `tmp_path`, which only root can enter.
    with tempfile.TemporaryDirectory(prefix="vagus-nobody-") as directory:
        shutil.chown(directory, "nobody")
        done = subprocess.run(
            [
                *nobody,
                ROOT / ".venv/bin/python",
                ROOT / "lab/vagus_lab/demo.py",
                "--once",
                "--port",
                str(port),
                "--json",
                f"{directory}/story.json",
            ],
            capture_output=True,
            text=True,
            timeout=120,
            env={**os.environ, "TMPDIR": directory, "HOME": directory},
            check=False,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        assert f"http://127.0.0.1:{port}" in done.stdout
        assert json.loads(Path(directory, "story.json").read_text())["held"] is True


@pytest.mark.parametrize("arguments", [["--json", "/no/such/place/story.json"], ["--port", "80000"]])
def test_demo_rejects_invalid_arguments_before_starting(arguments: list[str]) -> None:
    done = subprocess.run([ROOT / "scripts/demo", *arguments], capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 2
    assert done.stderr.splitlines()[-1].startswith(f"scripts/demo: error: {' '.join(arguments)}: ")


def test_demo_help_lists_fault_commands_within_80_columns() -> None:
    done = subprocess.run([ROOT / "scripts/demo", "--help"], capture_output=True, text=True, timeout=60, check=True)
    assert "overlay-cut" in done.stdout
    assert "overlay-mend" in done.stdout
    assert max(map(len, done.stdout.splitlines())) <= 80
