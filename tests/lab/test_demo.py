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

from vagus_lab import demo as lab_demo
from vagus_lab.harness import Lab, LabError
from vagus_lab.mosquitto import create_certificates
from vagus_lab.ports import free_port

ROOT = Path(__file__).parents[2]


@pytest.mark.alone
def test_demo_runs_to_completion_and_all_its_checks_pass(tmp_path: Path) -> None:
    report_file, port = tmp_path / "story.json", free_port()
    result = subprocess.run(
        [ROOT / "scripts/demo", "--once", "--port", str(port), "--json", str(report_file)],
        capture_output=True,
        text=True,
        timeout=300,
        stdin=subprocess.DEVNULL,
        check=False,
    )
    report = json.loads(report_file.read_text()) if report_file.exists() else {"held": None, "steps": []}
    claims = [step for step in report["steps"] if step["held"] is not None]
    assert claims, result.stdout + result.stderr
    assert [step["claim"] for step in claims if not step["held"]] == [], result.stdout + result.stderr
    assert result.returncode == 0, result.stdout + result.stderr
    assert f"Web page: http://127.0.0.1:{port} " in result.stdout
    assert [step["figures"]["failovers"] for step in report["steps"] if "failovers" in step["figures"]] == [10]
    # Both the cut and the move back count the datagrams of both streams.
    assert [step["figures"]["etcd_sent"] > 0 for step in claims if "etcd_lost" in step["figures"]] == [True, True]
    assert len([step for step in report["steps"] if "lost" in step["figures"]]) == 2
    assert max(map(len, result.stdout.splitlines())) <= 80


def test_demo_stops_with_the_cause_if_the_brokers_certificate_is_rejected(tmp_path: Path, capsys) -> None:
    agent = {"mqtt": {"ca_file": str(create_certificates(tmp_path).ca)}}
    with (
        Lab(lab_demo.HOSTS[:2], tls=True, agent=agent) as lab,
        pytest.raises(LabError, match=r"certificate .* is rejected"),
    ):
        lab_demo.run_demo(lab, lab_demo.DemoReport(), 0)
    assert "Still waiting for every node to report." in capsys.readouterr().out


def test_demo_stops_with_the_log_of_a_program_that_exits() -> None:
    with (
        Lab(lab_demo.HOSTS[:2], agent={"colour": 1}) as lab,
        pytest.raises(LabError, match=r"(?s)agent on .* exited.*colour"),
    ):
        lab_demo.run_demo(lab, lab_demo.DemoReport(), 0)


def test_demo_cleans_up_its_processes_and_files_when_a_signal_ends_it(tmp_path: Path) -> None:
    """This must also work if the demo inherits an ignored SIGINT, as background jobs of a script do."""
    signals = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    background = ["sh", "-c", 'trap "" INT; exec "$0" "$@"', ROOT / ".venv/bin/python", ROOT / "lab/vagus_lab/demo.py"]
    with contextlib.ExitStack() as stack:
        demos = []
        for signum in signals:
            directory = tmp_path / signum.name
            directory.mkdir()
            demo = subprocess.Popen(
                [*background, "--local"],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=stack.enter_context((directory / "stderr").open("wb")),
                text=True,
                env={**os.environ, "TMPDIR": str(directory)},
                start_new_session=True,
            )
            demos.append(stack.enter_context(demo))
            stack.callback(demo.kill)
        for signum, demo in zip(signals, demos, strict=True):
            assert demo.stdout is not None
            assert any("Press Ctrl-C to stop." in line for line in demo.stdout)
            os.killpg(demo.pid, signum)
            assert demo.wait(30) == 128 + signum
            assert "Traceback" not in (tmp_path / signum.name / "stderr").read_text()
            with pytest.raises(ProcessLookupError):
                os.killpg(demo.pid, 0)
            assert [entry.name for entry in (tmp_path / signum.name).iterdir()] == ["stderr"]


def test_user_can_cut_and_restore_the_overlay_at_the_demos_prompt() -> None:
    master, slave = os.openpty()
    try:
        demo = subprocess.Popen(
            [ROOT / ".venv/bin/vagus-demo"], stdin=slave, stdout=subprocess.PIPE, text=True, start_new_session=True
        )
        os.write(master, b"cut austin\nmend\nquit\n")
        output, _ = demo.communicate(timeout=120)
    finally:
        os.close(master)
        os.close(slave)
    assert demo.returncode == 0, output
    _, cut, restored = (part.splitlines() for part in re.split("Tailscale (?:goes down|works)", output))
    assert len([line for line in cut if line.endswith("traffic on backup") and "austin" in line]) == 2
    assert len([line for line in restored if line.endswith("traffic on Tailscale")]) == 3


def test_demo_runs_offline_and_without_permission_to_create_network_namespaces() -> None:
    bare = "ip link set lo up && exec setpriv --bounding-set=-sys_admin --inh-caps=-all "
    result = subprocess.run(
        ["unshare", "--net", "sh", "-c", f'{bare} "$0" --once', ROOT / ".venv/bin/vagus-demo"],
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert result.returncode == 0, result.stdout + result.stderr
    assert "network namespaces on this system (Operation not permitted)" in result.stdout


def test_demo_falls_back_to_local_mode_without_root() -> None:
    """Run as `nobody`, with a capability to read root's virtual environment, which may be under /root."""
    read_capability = ("--inh-caps", "+dac_read_search", "--ambient-caps", "+dac_read_search")
    nobody = ["setpriv", "--reuid", "nobody", "--regid", "nogroup", "--clear-groups", *read_capability]
    port = free_port()
    # Avoid pytest's `tmp_path`, which only root can enter.
    with tempfile.TemporaryDirectory(prefix="vagus-nobody-") as directory:
        shutil.chown(directory, "nobody")
        result = subprocess.run(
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
        assert result.returncode == 0, result.stdout + result.stderr
        assert f"http://127.0.0.1:{port}" in result.stdout
        assert json.loads(Path(directory, "story.json").read_text())["held"] is True


@pytest.mark.parametrize("arguments", [["--json", "/no/such/place/story.json"], ["--port", "80000"]])
def test_demo_rejects_invalid_arguments_before_starting(arguments: list[str]) -> None:
    result = subprocess.run(
        [ROOT / "scripts/demo", *arguments], capture_output=True, text=True, timeout=60, check=False
    )
    assert result.returncode == 2
    assert result.stderr.splitlines()[-1].startswith(f"scripts/demo: error: {' '.join(arguments)}: ")


def test_demo_help_lists_the_commands_for_causing_faults_and_fits_80_columns() -> None:
    result = subprocess.run([ROOT / "scripts/demo", "--help"], capture_output=True, text=True, timeout=60, check=True)
    assert "overlay-cut" in result.stdout
    assert "overlay-restore" in result.stdout
    assert max(map(len, result.stdout.splitlines())) <= 80
