"""Tests that the benchmark of reads misses no route."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

import reads

UNUSED: Any = None


def list_reads(folder: Path, *routes: str) -> dict[str, Any]:
    (folder / "routes").write_text("\n".join(routes))
    return reads.list_reads(reads.WatchedFleet(folder, 0, UNUSED, 1), UNUSED)


def test_new_route_is_measured(tmp_path: Path) -> None:
    assert "/api/v1/new" in list_reads(tmp_path, *reads._QUERIES, "/api/v1/new")


def test_route_with_an_unknown_parameter_fails(tmp_path: Path) -> None:
    with pytest.raises(reads.ReadFailed, match="no value for 'site'"):
        reads.WatchedFleet(tmp_path, 0, UNUSED, 1).fill_in("/api/v1/sites/{site}")


def test_query_for_a_route_that_is_gone_fails(tmp_path: Path) -> None:
    with pytest.raises(SystemExit, match="no route /api/v1/events"):
        list_reads(tmp_path, *(reads._QUERIES.keys() - {"/api/v1/events"}))
