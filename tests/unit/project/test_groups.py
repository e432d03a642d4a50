"""Tests how the tests are divided between plain `scripts/test` and `scripts/test --rest`."""

from __future__ import annotations

import pytest

from groups import FAILOVER, SLOW_CONTRACTS, SLOW_UNITS, group_of
from sources import REPOSITORY


@pytest.mark.parametrize(
    ("test_id", "fixtures", "group"),
    [
        ("tests/unit/test_new.py::test_it", (), "quick"),
        ("tests/contract/test_new.py::test_it", ("broker",), "quick"),
        ("tests/contract/test_new.py::test_it", ("database", "postgresql"), "rest"),
        (f"tests/contract/{SLOW_CONTRACTS[0]}::test_it", (), "rest"),
        (f"tests/unit/{SLOW_UNITS[0]}::test_it", (), "rest"),
        (FAILOVER, ("lab",), "quick"),
        ("tests/lab/test_new.py::test_it", ("lab",), "rest"),
    ],
)
def test_every_test_gets_a_group(test_id: str, fixtures: tuple[str, ...], group: str) -> None:
    assert group_of(test_id, fixtures) == group


def test_slow_marker_moves_a_test_to_the_rest() -> None:
    assert group_of("tests/unit/test_new.py::test_it", (), slow=True) == "rest"


def test_groups_name_only_existing_tests() -> None:
    assert [name for name in SLOW_UNITS if not (REPOSITORY / "tests/unit" / name).exists()] == []
    assert [name for name in SLOW_CONTRACTS if not (REPOSITORY / "tests/contract" / name).exists()] == []
    file, function = FAILOVER.split("::")
    assert f"\ndef {function}(" in (REPOSITORY / file).read_text()
