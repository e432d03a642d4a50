"""Tests that the release builder prepares its real tools despite other and killed builds, and downloads with them."""

from __future__ import annotations

import hashlib
import json
import os
import signal
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from install_release import Requirement
from vagus_lab.polling import until
from wheelhouse import Wheelhouse, default_cache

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


@pytest.mark.parametrize("content_type", ["text/html", "application/vnd.pypi.simple.v1+json"])
def test_locked_files_come_from_the_users_mirror_with_one_lookup(
    content_type: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    names = ["a-1-cp311-abi3-linux_aarch64.whl", "a-1.tar.gz", "a-1-py3-none-altered.whl", "a-2.tar.gz"]
    html = "".join(f'<a href="/{name}">{name}</a>' for name in names)
    listing = json.dumps({"files": [{"filename": name, "url": f"/{name}"} for name in names]})
    responses = {"a/": listing if "json" in content_type else html, names[2]: "other bytes"}
    requests = []

    class Mirror(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            requests.append(name := self.path[1:])
            self.send_response(200)
            self.send_header("Content-Type", content_type)
            self.end_headers()
            self.wfile.write(responses.get(name, name).encode())

    wanted = [Requirement("a", "1", hashlib.sha256(name.encode()).hexdigest(), ("agent",), name) for name in names[:3]]
    tools = Wheelhouse(default_cache(), print).tools.parents[1]
    (tmp_path / tools.name).symlink_to(tools)
    wheelhouse = Wheelhouse(tmp_path, print)
    with HTTPServer(("127.0.0.1", 0), Mirror) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        monkeypatch.setenv("PIP_INDEX_URL", f"http://127.0.0.1:{server.server_port}")
        monkeypatch.setenv("no_proxy", "127.0.0.1")
        wheelhouse.prefetch(wanted * 2)
        server.shutdown()
    assert requests == ["a/", *names[:3]]
    assert [wheelhouse.path(each.sha256) is not None for each in wanted] == [True, True, False]
