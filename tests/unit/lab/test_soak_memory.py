"""Tests that the soak tells a leak from file pages that the kernel has reloaded."""

from __future__ import annotations

import mmap
import os

import pytest

from vagus_lab.soak.memory import MemoryReading, growth, read_memory

SIZE_KIB = 32 << 10


def test_only_allocated_memory_counts_as_allocated(tmp_path):
    (tmp_path / "file").write_bytes(bytes(SIZE_KIB << 10))
    with (
        (tmp_path / "file").open("rb") as file,
        mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as mapped,
        mmap.mmap(-1, SIZE_KIB << 10, flags=mmap.MAP_PRIVATE) as heap,
    ):
        before = read_memory(os.getpid(), 0)
        mapped.find(b"x")
        after_reading = read_memory(os.getpid(), 1)
        heap.write(mapped)
        after_writing = read_memory(os.getpid(), 2)
    assert after_reading.resident_kib - before.resident_kib > SIZE_KIB / 2
    assert after_reading.allocated_kib - before.allocated_kib < SIZE_KIB / 2
    assert after_writing.allocated_kib - after_reading.allocated_kib > SIZE_KIB / 2


def test_leak_is_found_although_file_pages_are_dropped():
    readings = [MemoryReading(at, 40_000, 20_000 if at < 1500 else 21_000) for at in range(0, 3000, 10)]
    assert growth(readings) == pytest.approx((0.0, 0.025))


def test_warm_up_does_not_count():
    readings = [MemoryReading(at, 40_000 + min(at, 600), 20_000 + min(at, 600)) for at in range(0, 3000, 10)]
    assert growth(readings) == (0.0, 0.0)
    assert growth(readings[:70]) is None
