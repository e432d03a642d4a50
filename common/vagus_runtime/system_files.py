"""Reads and parses the files in /proc, /sys and /etc that several parts of vagus need."""

from __future__ import annotations

import os
from contextlib import suppress
from functools import partial
from pathlib import Path


def read(path: str | Path) -> str | None:
    """Return a file's content, or None if it is missing or unreadable."""
    # Some files are read every 2 s, and a file object would double the cost.
    try:
        descriptor = os.open(path, os.O_RDONLY)
        try:
            # Read until EOF, because the kernel returns only one page at a time.
            return b"".join(iter(partial(os.read, descriptor, 8192), b"")).decode("utf-8", "replace")
        finally:
            os.close(descriptor)
    except OSError:
        return None


def boot_id(proc: str = "/proc") -> str:
    """Return the kernel's boot ID, or "" if it cannot be read."""
    return (read(f"{proc}/sys/kernel/random/boot_id") or "").strip()


def pids(directory: str) -> list[str]:
    """List the processes in /proc, or the threads in /proc/PID/task."""
    with suppress(OSError):
        return [entry for entry in os.listdir(directory) if entry.isdecimal()]
    return []


def process_stat(stat: str) -> tuple[str, list[str]]:
    """Split /proc/PID/stat into the name, which may contain any character, and the fields from the third one on."""
    name, _, fields = stat.partition("(")[2].rpartition(")")
    return name, fields.split()


def tcp_counters(snmp: str) -> dict[str, str]:
    """Parse the TCP counters in /proc/net/snmp, which has one line of names and one line of values."""
    rows = [row.partition("\n")[0].split() for row in snmp.split("Tcp:")[1:]]
    return dict(zip(*rows, strict=False)) if len(rows) == 2 else {}


def name_servers(resolv_conf: Path) -> list[str]:
    lines = map(str.split, (read(resolv_conf) or "").splitlines())
    return [words[1] for words in lines if len(words) > 1 and words[0] == "nameserver"]
