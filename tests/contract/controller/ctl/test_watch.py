"""Tests `vagusctl watch` on a real pseudo-terminal against the real API."""

from __future__ import annotations

import fcntl
import os
import pty
import re
import signal
import struct
import subprocess
import termios
import threading
from collections.abc import Callable, Iterator

import pytest

from browser import samples
from contract.api_harness import PAIR, ApiServer
from contract.clients import ctl_environment
from contract.vagusctl import PROGRAM
from support import wording
from vagus_lab.polling import until

ENTER_FULL_SCREEN, LEAVE_FULL_SCREEN = "\x1b[?1049h", "\x1b[?1049l"
_CURSOR_HOME = "\x1b[H"
_ESCAPE_CODES = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]")


class Terminal:
    """Runs `vagusctl` on its own pseudo-terminal and records the output."""

    def __init__(self, api_server: ApiServer, *arguments: str, **extra_env: str) -> None:
        self._output = b""
        self._master, slave = pty.openpty()
        self.resize(80, 24)
        env = {key: value for key, value in ctl_environment(api_server.url).items() if key not in ("LINES", "NO_COLOR")}
        self.process = subprocess.Popen(
            [PROGRAM, *arguments],
            env=env | {"TERM": "xterm-256color", "LC_ALL": "C.UTF-8"} | extra_env,
            stdin=slave,
            stdout=slave,
            stderr=slave,
            start_new_session=True,
        )
        os.close(slave)
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    def _read(self) -> None:
        while True:
            try:
                data = os.read(self._master, 65536)
            except OSError:
                return  # The process has closed its end of the terminal.
            self._output += data

    @property
    def raw(self) -> str:
        return self._output.decode(errors="replace").replace("\r\n", "\n")

    @property
    def screen(self) -> str:
        """Return the last complete frame as plain text. A frame is complete once the next one has begun."""
        frames = self.raw.split(_CURSOR_HOME)
        return _ESCAPE_CODES.sub("", frames[-2] if len(frames) > 1 else "")

    def resize(self, columns: int, lines: int) -> None:
        fcntl.ioctl(self._master, termios.TIOCSWINSZ, struct.pack("HHHH", lines, columns, 0, 0))

    def wait_for(self, text: str) -> None:
        until(lambda: text in self.screen, f"{text!r} on the screen")

    def terminate(self, signum: signal.Signals) -> int:
        self.process.send_signal(signum)
        code = self.process.wait(20)
        self._reader.join(20)
        return code

    def close(self) -> None:
        self.process.kill()
        self.process.wait(20)
        self._reader.join(20)
        os.close(self._master)


@pytest.fixture
def terminal(api_server: ApiServer) -> Iterator[Callable[..., Terminal]]:
    started: list[Terminal] = []

    def start(*arguments: str, **extra_env: str) -> Terminal:
        started.append(Terminal(api_server, *arguments, **extra_env))
        return started[-1]

    yield start
    for process in started:
        process.close()


def test_watch_redraws_when_the_fleet_changes_or_the_terminal_is_resized(
    api_server: ApiServer, terminal: Callable[..., Terminal]
) -> None:
    api_server.record_event("pi-1", "before anybody looked")
    watcher = terminal("watch")
    watcher.wait_for(samples.healthy().summary)
    assert ENTER_FULL_SCREEN in watcher.raw
    assert "Before anybody looked" in watcher.screen
    assert "✓ live" in watcher.screen

    api_server.publish("fleet", samples.rated(samples.troubled()))
    watcher.wait_for("PAUSED  site lisbon")
    moved = next(pair for pair in samples.troubled().pairs if pair.assigned == "backup")
    [line] = [line for line in watcher.screen.splitlines() if line.startswith(moved.name)]
    assert "! down" in line
    assert "▶ ✓ direct" in line
    api_server.publish("event", api_server.record_event("pi-1", "the overlay is down"))
    watcher.wait_for("pi-1: The overlay is down")
    api_server.publish("ledger", api_server.record_decision(PAIR))
    watcher.wait_for(f"{PAIR.replace('--', ' ↔ ')}: ")

    assert max(map(len, watcher.screen.splitlines())) == 80
    watcher.resize(120, 40)
    until(lambda: max(map(len, watcher.screen.splitlines())) == 120, "it is drawn 120 columns wide")
    assert len(watcher.screen.splitlines()) <= 40

    api_server.stop()
    watcher.wait_for("not connected, trying again; data is")
    api_server.record_event("pi-1", "while nobody was there")
    api_server.operator.view = samples.healthy()
    api_server.start()
    watcher.wait_for("While nobody was there")
    watcher.wait_for("✓ live")
    watcher.wait_for(samples.healthy().summary)

    assert watcher.terminate(signal.SIGINT) == 130
    assert watcher.raw.rstrip().rpartition(ENTER_FULL_SCREEN)[2].count(LEAVE_FULL_SCREEN) == 1
    assert "Traceback" not in watcher.raw


def test_watch_restores_the_terminal_on_sigterm(api_server: ApiServer, terminal: Callable[..., Terminal]) -> None:
    watcher = terminal("watch")
    watcher.wait_for(samples.healthy().summary)
    assert watcher.terminate(signal.SIGTERM) == 128 + signal.SIGTERM
    assert LEAVE_FULL_SCREEN in watcher.raw
    assert "\x1b[?25h" in watcher.raw.rpartition("\x1b[?25l")[2]
    assert "Traceback" not in watcher.raw


def test_watch_with_unknown_token_fails_before_entering_full_screen(
    api_server: ApiServer, terminal: Callable[..., Terminal]
) -> None:
    watcher = terminal("watch", VAGUS_TOKEN="another-token-altogether")
    assert watcher.process.wait(20) == 4
    until(lambda: wording.UNKNOWN_TOKEN in watcher.raw, "the sentence")
    assert ENTER_FULL_SCREEN not in watcher.raw


def test_watch_respects_the_no_color_variable(api_server: ApiServer, terminal: Callable[..., Terminal]) -> None:
    watcher = terminal("watch", NO_COLOR="1")
    api_server.publish("fleet", samples.rated(samples.troubled()))
    watcher.wait_for("PAUSED  site lisbon")
    assert not re.search(r"\x1b\[[0-9;]*\b(3[0-7]|9[0-7]|38)\b[0-9;]*m", watcher.raw)


@pytest.mark.parametrize(("arguments", "environ"), [(("--lines",), {}), ((), {"TERM": "dumb"})])
def test_watch_prints_plain_lines_when_asked_to_or_on_a_dumb_terminal(
    api_server: ApiServer, terminal: Callable[..., Terminal], arguments: tuple[str, ...], environ: dict[str, str]
) -> None:
    watcher = terminal("watch", *arguments, **environ)
    until(lambda: samples.healthy().summary[:40] in watcher.raw, "the summary in a line")
    api_server.publish("event", api_server.record_event("pi-1", "the overlay is down"))
    until(lambda: "pi-1 link: the overlay is down" in watcher.raw, "the event in a line")
    assert ENTER_FULL_SCREEN not in watcher.raw
