"""Sets up logging to stderr, with a priority prefix for the journal or a timestamp for a terminal."""

from __future__ import annotations

import logging
import os
import socket
import sys
from collections.abc import Mapping

# A line's "<N>" prefix sets its syslog priority; see sd-daemon(3).
_PRIORITY = {logging.DEBUG: 7, logging.INFO: 6, logging.WARNING: 4, logging.ERROR: 3, logging.CRITICAL: 2}


class PlainFormatter(logging.Formatter):
    """Replaces control characters in log lines.

    A line may contain untrusted input, and journalctl hides the whole text of a line that has control characters.
    """

    def format(self, record: logging.LogRecord) -> str:
        text = super().format(record)
        if text.isprintable():
            return text
        return "".join(c if c.isprintable() or c in "\n\t" else "\N{REPLACEMENT CHARACTER}" for c in text)


class JournalFormatter(PlainFormatter):
    """Prefixes every line with its priority, because the journal stores each line as a separate record."""

    def format(self, record: logging.LogRecord) -> str:
        prefix = f"<{_PRIORITY.get(record.levelno, 6)}>"
        return "\n".join(prefix + line for line in super().format(record).splitlines() or [""])


class JournalHandler(logging.Handler):
    """Writes to the journal's socket without blocking, so that a hung journald or disk cannot stall the daemon."""

    def __init__(self, journal: socket.socket) -> None:
        super().__init__()
        self._journal = journal
        self._lost = 0
        self._partial_line = False

    def emit(self, record: logging.LogRecord) -> None:
        try:
            data = (self.format(record) + "\n").encode(errors="replace")
        except Exception:
            self.handleError(record)
            return
        if self._lost:
            data = f"<4>vagus: {self._lost} log lines dropped: the journal did not accept them\n".encode() + data
        if self._partial_line:
            data = b"\n" + data
        try:
            sent = self._journal.send(data, socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL)
        except OSError:
            self._lost += 1
            return
        self._lost, self._partial_line = 0, sent < len(data)


def is_journal(environ: Mapping[str, str], fileno: int) -> bool:
    """Return whether `fileno` is connected to the journal.

    It is not enough to check that the variable JOURNAL_STREAM is set. A child process inherits the variable even if its
    stderr is redirected; see systemd.exec(5).
    """
    try:
        stat = os.fstat(fileno)
    except OSError:
        return False
    return environ.get("JOURNAL_STREAM") == f"{stat.st_dev}:{stat.st_ino}"


def set_up(level: str, environ: Mapping[str, str]) -> None:
    """Send log lines of `level` (debug, info, warning or error) and above to stderr."""
    handler: logging.Handler = logging.StreamHandler(sys.stderr)
    if is_journal(environ, sys.stderr.fileno()):
        handler = JournalHandler(socket.socket(fileno=os.dup(sys.stderr.fileno())))
        handler.setFormatter(JournalFormatter("%(name)s: %(message)s"))
    else:
        handler.setFormatter(PlainFormatter("%(asctime)s %(levelname)-7s %(name)s: %(message)s", "%H:%M:%S"))
    logging.basicConfig(level=level.upper(), handlers=[handler], force=True)


def set_level(level: str) -> None:
    """Change the log level. The level names are the same as for `set_up`."""
    logging.getLogger().setLevel(level.upper())
