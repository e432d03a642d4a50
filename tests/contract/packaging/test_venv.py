"""Tests how the scripts create .venv, in a copy of the source tree."""

from __future__ import annotations

import os
import signal
import subprocess
from pathlib import Path

from other_version import copy_source
from vagus_lab.polling import until
from vagus_protocol import __version__


def start_demo_help(clone: Path) -> subprocess.Popen[str]:
    argv = [clone / "scripts/demo", "--help"]
    return subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, start_new_session=True)


def test_two_demos_share_one_small_environment_after_a_killed_installation(tmp_path: Path) -> None:
    clone = copy_source(tmp_path / "a clone", __version__)
    with start_demo_help(clone) as killed:
        until(lambda: any(clone.glob(".venv/lib/*/site-packages/pip")), "the first installation has begun")
        os.killpg(killed.pid, signal.SIGKILL)
    (packages,) = clone.glob(".venv/lib/*/site-packages")
    (packages / "half_installed").mkdir()

    with start_demo_help(clone) as first, start_demo_help(clone) as second:
        outputs = [process.communicate(timeout=900)[0] for process in (first, second)]

    assert (first.returncode, second.returncode) == (0, 0), outputs
    assert "".join(outputs).count("Preparing .venv") == 1
    installed = {path.name for path in packages.iterdir()}
    assert {"amqtt", "etcd3", "litestar"} <= installed
    assert installed & {"half_installed", "playwright", "psycopg", "pytest", "ansible"} == set()
