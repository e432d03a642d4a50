"""Tests that the release builder prepares its real tools in an empty cache, despite other and killed builds."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

from vagus_lab.polling import until

_USE_TOOLS = """
import sys
from pathlib import Path
from wheelhouse import Wheelhouse, run

print(run([Wheelhouse(Path(sys.argv[1]), print).tools, "-c", "import hatchling, pip; print('usable')"], "importing"))
"""


def start(cache: Path) -> subprocess.Popen[str]:
    argv = [sys.executable, "-c", _USE_TOOLS, str(cache)]
    return subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, start_new_session=True)


def test_two_processes_get_working_tools_after_a_killed_build(tmp_path: Path) -> None:
    with start(tmp_path) as killed:
        until(lambda: any(tmp_path.glob("tools-*/*/pyvenv.cfg")), "the first build has begun")
        os.killpg(killed.pid, signal.SIGKILL)

    with start(tmp_path) as first, start(tmp_path) as second:
        outputs = [process.communicate(timeout=600)[0] for process in (first, second)]

    assert [output.split()[-1] for output in outputs] == ["usable", "usable"], outputs
    assert "".join(outputs).count("preparing pip") == 1
    assert len([path for path in tmp_path.iterdir() if path.is_dir()]) == 1
