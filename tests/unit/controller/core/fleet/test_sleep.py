"""The choice of the pairs that stay awake."""

from __future__ import annotations

from collections import Counter
from itertools import combinations

import pytest

from vagus_controller.core.fleet.sleep import choose_witnesses


def fleet(*sizes):
    homes = {f"{site}{number}": site for site, size in zip("abcdefgh", sizes, strict=False) for number in range(size)}
    return list(combinations(sorted(homes), 2)), homes


def degrees(pairs):
    return Counter(node for pair in pairs for node in pair)


@pytest.mark.parametrize(
    "sizes", [(6,), (17,), (1, 17), (3, 3), (1, 8, 9), (1, 5, 4, 4, 4), (1, 1, 1, 1, 1, 1), (40, 41)]
)
def test_every_node_has_two_to_four_witnesses_and_every_home_one_outside(sizes):
    pairs, homes = fleet(*sizes)
    chosen = choose_witnesses(pairs, homes, frozenset())
    assert all(2 <= degrees(chosen)[node] <= 4 for node in homes)
    assert len(chosen) <= len(homes) + 2
    if len(sizes) > 1:
        assert {homes[node] for a, b in chosen if homes[a] != homes[b] for node in (a, b)} == set(homes.values())


def test_reference_fleet_has_witnesses_between_all_homes_and_uses_the_pairs_of_etcd():
    pairs, homes = fleet(5, 4, 4, 4, 1)
    members = frozenset(("a0", "b0", "c0"))
    chosen = choose_witnesses(pairs, homes, members)
    assert set(combinations(sorted(members), 2)) <= chosen
    assert set(combinations("abcd", 2)) <= {(homes[a], homes[b]) for a, b in chosen}


def test_only_the_given_pairs_are_chosen_even_if_one_node_must_watch_all():
    pairs, homes = fleet(1, 9)
    star = [pair for pair in pairs if "a0" in pair]
    assert choose_witnesses(star, homes, frozenset()) == set(star)


def test_loss_of_a_node_changes_few_witnesses():
    pairs, homes = fleet(20, 20, 20, 20)
    before = choose_witnesses(pairs, homes, frozenset())
    after = choose_witnesses([pair for pair in pairs if "b7" not in pair], homes, frozenset())
    assert len(before - after) < len(before) / 3
