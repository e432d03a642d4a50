"""Tests that each release has its own seed, and that exploring tries new ones."""

from __future__ import annotations

from itertools import pairwise

import pytest

from support import seed_share
from support.seed_share import PARTS, RELEASE_SEEDS, share, sixth, unsampled
from vagus_protocol import __version__


def _release(version: str) -> list[int]:
    return [int(number) for number in version.split(".")[:2]]


def test_this_release_has_a_seed() -> None:
    assert _release(list(RELEASE_SEEDS)[-1]) >= _release(__version__), "add this release to tests/support/seeds.toml"


def test_each_release_tries_other_seeds_than_the_one_before() -> None:
    assert len(set(RELEASE_SEEDS.values())) == len(RELEASE_SEEDS), "tests/support/seeds.toml repeats a seed"
    for earlier, later in pairwise(RELEASE_SEEDS.values()):
        assert earlier % PARTS != later % PARTS, (
            f"tests/support/seeds.toml: {later} selects the same third as {earlier}"
        )


@pytest.mark.parametrize(("part", "counts"), [(1, (8, 4)), (None, (24, 24))])
def test_exploring_tries_as_many_seeds_outside_the_usual_ones(
    part: int | None, counts: tuple[int, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(seed_share, "PART", part)
    monkeypatch.setattr(seed_share, "EXPLORED", 1000)
    usual = range(24)
    assert (len(share(usual)), len(sixth(usual))) == counts
    assert set(usual).isdisjoint([*share(usual), *sixth(usual)])


@pytest.mark.parametrize("count", [1, 2, 3, 20])
def test_each_part_samples_every_test_and_all_parts_cover_every_case(count, monkeypatch):
    tests = [{f"{test}[{number}]" for number in range(count)} for test in ("a.py::test_it", "b.py::test_it")]
    cases, samples = sorted(set.union(*tests)), {}
    for part in (1, 2, 3, None):
        monkeypatch.setattr(seed_share, "PART", part)
        samples[part] = set(cases) - unsampled(cases)
    assert samples.pop(None) == set.union(*samples.values()) == set(cases)
    assert all(1 <= len(sample & test) <= count // 3 + 1 for sample in samples.values() for test in tests)
