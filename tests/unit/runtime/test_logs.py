"""Tests log formatting: priority prefixes for the journal, and timestamps for a terminal."""

from __future__ import annotations

import logging
import os
import socket
from pathlib import Path

import pytest

from vagus_runtime.logs import JournalFormatter, JournalHandler, PlainFormatter, is_journal


def record(level: int, text: str) -> logging.LogRecord:
    return logging.LogRecord("vagus", level, __file__, 1, text, None, None)


def test_journal_formatter_prefixes_every_line_with_its_priority() -> None:
    formatter = JournalFormatter("%(message)s")
    assert formatter.format(record(logging.WARNING, "one\ntwo")) == "<4>one\n<4>two"
    assert formatter.format(record(logging.INFO, "")) == "<6>"
    assert [formatter.format(record(level, "x"))[:3] for level in (10, 20, 30, 40, 50)] == [
        "<7>",
        "<6>",
        "<4>",
        "<3>",
        "<2>",
    ]


@pytest.mark.parametrize("formatter", [PlainFormatter("%(message)s"), JournalFormatter("%(message)s")])
def test_control_characters_in_log_messages_are_replaced(formatter: logging.Formatter) -> None:
    line = formatter.format(record(logging.WARNING, "pi-1 says: \x1b[2J\x00\x9b31m\u202e\tZürich ⇄ Ōsaka"))
    assert line.removeprefix("<4>") == "pi-1 says: \ufffd[2J\ufffd\ufffd31m\ufffd\tZürich ⇄ Ōsaka"


def test_lines_dropped_while_the_journal_is_blocked_are_counted_and_reported() -> None:
    writer, journal = socket.socketpair()
    with writer, journal:
        handler = JournalHandler(writer)
        handler.setFormatter(JournalFormatter("%(message)s"))
        for _ in range(10_000):
            handler.emit(record(logging.INFO, "x" * 1000))
        received = b""
        journal.setblocking(False)
        while True:
            try:
                received += journal.recv(1 << 20)
            except BlockingIOError:
                break
        accepted = received.count(b"<6>")
        assert 0 < accepted < 10_000
        handler.emit(record(logging.INFO, "back"))
        lines = (received + journal.recv(1 << 20)).decode().splitlines()
    assert lines[-1] == "<6>back"
    assert lines[-2] == f"<4>vagus: {10_000 - accepted} log lines dropped: the journal did not accept them"


def test_output_counts_as_the_journal_only_if_it_matches_the_journal_stream_variable(tmp_path: Path) -> None:
    with (tmp_path / "log").open("w") as stream:
        stat = os.fstat(stream.fileno())
        assert is_journal({"JOURNAL_STREAM": f"{stat.st_dev}:{stat.st_ino}"}, stream.fileno())
        assert not is_journal({"JOURNAL_STREAM": f"{stat.st_dev}:{stat.st_ino + 1}"}, stream.fileno())
        assert not is_journal({}, stream.fileno())
    assert not is_journal({"JOURNAL_STREAM": "1:1"}, -1)
