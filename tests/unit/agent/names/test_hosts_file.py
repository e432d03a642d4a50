"""Tests that changing vagus' lines never harms the user's, whatever else happens to the file."""

from __future__ import annotations

import os
import subprocess
import tracemalloc
from itertools import pairwise

import pytest

from unit.agent.names.machine import BOTH, FULL, USER_LINES, VPS
from vagus_agent.names import hosts_file, remove
from vagus_agent.names.hosts import MARK

LINES = ["100.64.0.1 vps.x.ts.net vps", "100.64.0.3 nas.x.ts.net nas"]
CHANGES = [LINES, ["100.64.0.1 a-longer-name.x.ts.net a-longer-name", LINES[1]], ["100.64.0.3 n.x.ts.net"], []]


@pytest.fixture
def file(tmp_path, monkeypatch):
    monkeypatch.setattr(hosts_file, "_RETRY_S", 0.001)
    (tmp_path / "hosts").write_bytes(USER_LINES)
    return tmp_path / "hosts"


def write(file, lines):
    hosts_file.update(file, (), lambda _: lines)


def user_lines(content):
    return b"".join(line for line in content.splitlines(keepends=True) if MARK.encode() not in line)


def entries(file):
    return sorted(line for line in hosts_file.CachedReader(file).read(()).own if line != "#")


@pytest.mark.parametrize(
    "edit",
    ['echo "$1" >> "$0"', 'sed -i "\\$a$1" "$0"', 'old=$(cat "$0"); printf "%s\\n" "$1" "$old" > "$0"'],
    ids=["append", "replace", "rewrite in place"],
)
def test_edits_during_every_slow_sync_are_kept(file, monkeypatch, edit):
    added = []

    def edit_meanwhile(_descriptor):
        added.append(f"192.168.1.{len(added)} camera{len(added)}")
        subprocess.run(["sh", "-ec", edit, file, added[-1]], check=True, timeout=30, env={"LC_ALL": "C"})

    monkeypatch.setattr(os, "fsync", edit_meanwhile)
    for lines in CHANGES:
        write(file, lines)
        assert entries(file) == sorted(lines)
    assert len(added) >= len(CHANGES)
    assert sorted(user_lines(file.read_bytes()).splitlines()) == sorted(
        [*USER_LINES.splitlines(), *map(str.encode, added)]
    )


def test_edit_between_reading_and_writing_is_kept(file):
    write(file, LINES)
    edits = [b"192.168.1.9 printer\n"]

    def lines(_taken):
        if edits:
            file.write_bytes(file.read_bytes() + edits.pop())
        return []

    hosts_file.update(file, (), lines)
    assert (user_lines(file.read_bytes()), entries(file)) == (USER_LINES + b"192.168.1.9 printer\n", [])


def test_program_that_has_the_file_open_for_writing_is_not_disturbed(file):
    with file.open("ab", buffering=0) as download:
        download.write(b"0.0.0.0 ads.ex")
        with pytest.raises(hosts_file.FileBusyError):
            write(file, LINES)
        download.write(b"ample\n")
    write(file, LINES)
    assert (user_lines(file.read_bytes()), entries(file)) == (USER_LINES + b"0.0.0.0 ads.example\n", LINES)
    with file.open("ab"):
        assert remove.main(str(file)) == os.EX_TEMPFAIL


def test_container_that_has_mounted_the_file_sees_every_change(file):
    with file.open("rb", buffering=0) as mounted:
        for lines in CHANGES:
            write(file, lines)
            assert (os.pread(mounted.fileno(), 4096, 0), entries(file)) == (file.read_bytes(), sorted(lines))
    assert file.read_bytes() == USER_LINES


@pytest.mark.parametrize("later", [b"", b"192.168.1.9 printer\n"])
def test_power_cut_at_any_byte_keeps_the_users_lines_and_leaves_no_name_without_the_mark(file, monkeypatch, later):
    write(file, LINES[1:])
    file.write_bytes(file.read_bytes() + later)
    synced = [file.read_bytes()]
    monkeypatch.setattr(os, "fsync", lambda _: synced.append(file.read_bytes()))
    for lines in CHANGES:
        write(file, lines)
    assert synced[-1] == file.read_bytes()
    for old, new in pairwise(synced):
        for cut in range(len(new)):
            # Either the start or the end of the change has reached the disk. A file grows only from its old end.
            for torn in (new[:cut] + old[cut:], old[:cut] + new[cut : len(old)]):
                kept = user_lines(torn)
                assert kept.startswith(USER_LINES + later)
                assert kept.removeprefix(USER_LINES + later)[:1] in (b"", b"#")


def test_full_disk_leaves_the_file_as_it_was(file, monkeypatch):
    pwrite = os.pwrite
    monkeypatch.setattr(os, "pwrite", lambda descriptor, data, offset: pwrite(descriptor, data[:9], offset))
    with pytest.raises(OSError, match="No space"):
        write(file, LINES)
    assert file.read_bytes() == USER_LINES


@pytest.mark.slow
def test_block_list_is_read_in_little_memory_and_only_when_it_changes(machine, monkeypatch):
    block_list = b"".join(b"0.0.0.0 ads-%d.tracker.example\n" % number for number in range(200_000))
    machine.file.write_bytes(block_list + b"203.0.113.7 vps\n")
    reader = hosts_file.CachedReader(machine.file, lambda: 0.0)
    assert machine.names_of_vps() == [FULL]
    tracemalloc.start()
    content = reader.read([FULL])
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert (content.taken, f"{VPS} {FULL}" in content.own) == ({"vps"}, True)
    assert peak < len(block_list) / 5
    with monkeypatch.context() as patch:
        patch.delattr(hosts_file, "_scan")
        assert (machine.names_of_vps(), reader.read([FULL])) == ([FULL], content)
    machine.file.write_bytes(block_list)
    assert machine.names_of_vps() == BOTH
    assert not reader.read([FULL]).taken
