"""The choice of witnesses under random failures, sites and access rules."""

from __future__ import annotations

import random

import pytest

from vagus_controller.core.fleet.witness_pairs import WitnessInput, WitnessPairs


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*range(12), 254, 262])
def test_witnesses_settle_within_their_limits_and_cover_every_silent_node(seed: int) -> None:
    rng = random.Random(seed)
    spare = {"hub": 150, "nas": rng.choice([0, 3, 150])}
    names = [*spare, *(f"n{number}" for number in range(rng.choice([3, 25, 70])))]
    site_count, group_count = rng.choice([1, 2, 9]), rng.choice([1, 1, 2, 1000])
    sites = {name: str(rng.randrange(site_count)) for name in names}
    groups = {name: rng.randrange(group_count) for name in names}

    def is_hidden(pair: tuple[str, str]) -> bool:
        return spare.keys().isdisjoint(pair) and groups[pair[0]] != groups[pair[1]]

    witnesses, now = WitnessPairs(), 0.0
    for _ in range(6):
        silent = set(rng.sample(names[1:], rng.randrange(len(names) // 3 + 1)))
        reporting = set(names) - silent
        fleet = WitnessInput(
            dict.fromkeys(names, "overlay"), sites, spare, spare.keys(), reporting, silent, set(), is_hidden,
            is_healthy=lambda pair, reporting=reporting: reporting.issuperset(pair) and not is_hidden(pair),
        )  # fmt: skip
        now += rng.choice([1, 400, 5000])
        changes = [witnesses.update(fleet, now) for _ in range(15)]
        assert changes[-1] == set()

        peers = witnesses.peers
        assert all(a in peers[b] and a != b and not is_hidden((a, b)) for a in names for b in peers[a])
        assert all(len(peers[name]) <= min(spare.get(name, 16), 64) for name in names)
        assert all(peers[name] & reporting for name in silent - spare.keys())
