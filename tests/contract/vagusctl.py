"""Runs `vagusctl` quickly in tests, by forking each command from a process that has already imported it."""

from __future__ import annotations

import atexit
import gc
import io
import json
import os
import signal
import subprocess
import sys
import tempfile
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any, NoReturn

PROGRAM = str(Path(sys.executable).with_name("vagusctl"))
_TIMEOUT_S = 60


def vagusctl(*arguments: str, env: dict[str, str], stdin: str = "") -> subprocess.CompletedProcess[str]:
    """Run `vagusctl` in its own process, with `stdin` as its standard input."""
    command = [PROGRAM, *arguments]
    if any(name.startswith("PYTHON") and os.environ.get(name) != value for name, value in env.items()):
        # Python reads PYTHON* variables only at startup, so this needs a new interpreter.
        return subprocess.run(
            command, env=env, input=stdin, capture_output=True, text=True, timeout=_TIMEOUT_S, check=False
        )
    server = _fork_server()
    assert server.stdin is not None
    assert server.stdout is not None
    with tempfile.TemporaryFile() as source, tempfile.TemporaryFile() as out, tempfile.TemporaryFile() as err:
        source.write(stdin.encode())
        source.flush()
        files = [f"/proc/{os.getpid()}/fd/{file.fileno()}" for file in (source, out, err)]
        server.stdin.write(json.dumps([command, env, files]).encode() + b"\n")
        server.stdin.flush()
        code = int(server.stdout.readline())
        assert code != -signal.SIGALRM, f"{command} did not end within {_TIMEOUT_S} s"
        outputs = []
        for file in (out, err):
            file.seek(0)
            outputs.append(file.read().decode())
    return subprocess.CompletedProcess(command, code, *outputs)


@cache
def _fork_server() -> subprocess.Popen[bytes]:
    server = subprocess.Popen([sys.executable, __file__], stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def stop() -> None:
        server.communicate()

    atexit.register(stop)
    return server


def _run_child(command: list[str], env: dict[str, str], files: list[str]) -> NoReturn:
    from vagus_controller.ctl import main

    signal.alarm(_TIMEOUT_S)
    os.environ.clear()
    os.environ.update(env)
    for number, file in enumerate(files):
        os.dup2(os.open(file, os.O_WRONLY if number else os.O_RDONLY), number)
    sys.argv = command
    try:
        main()
    except SystemExit as exit_request:
        sys.stdout.flush()
        os._exit(exit_request.code if isinstance(exit_request.code, int) else 0)
    raise AssertionError("vagusctl ends by itself")


def _serve() -> None:
    """Run the fork server: read one command per line, and reply with its exit code."""
    import typer

    from vagus_controller.ctl import main

    # Typer would build the parser again for each command, which takes longer than most commands do.
    typer.main.get_command = cache(typer.main.get_command)
    # Run a warm-up command to load the modules that commands import lazily.
    sys.argv, before = [PROGRAM, "status"], (sys.stdout, sys.stderr)
    os.environ |= {"VAGUS_URL": "http://127.0.0.1:1", "VAGUS_TOKEN": "nobodys-token"}
    sys.stdout, sys.stderr = (io.TextIOWrapper(io.BytesIO()) for _ in before)
    with suppress(SystemExit):
        main()
    sys.stdout, sys.stderr = before
    # Keep the garbage collector away from existing objects, so that children need not copy their memory pages.
    gc.freeze()
    # Avoid `sys.stdin`, because a child would inherit its read-ahead buffer.
    requests: Any = os.fdopen(os.dup(0), "rb")
    while line := requests.readline():
        child = os.fork()
        if child == 0:
            _run_child(*json.loads(line))
        _, status = os.waitpid(child, 0)
        os.write(1, b"%d\n" % os.waitstatus_to_exitcode(status))


if __name__ == "__main__":
    _serve()
