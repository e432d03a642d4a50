"""Tests the merge of two controllers' copies of a table."""

from __future__ import annotations

from itertools import permutations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from vagus_controller.storage import stamps
from vagus_controller.storage.stamps import TableCopy, part, restamp

YEAR_MS = 365 * 86_400_000
NOW_MS = 57 * YEAR_MS


def edit(copy: TableCopy, now_ms: int, key: str, **values: object) -> TableCopy:
    """Set parts of an entry, or remove the entry if there are no values."""
    entries = {name: entry for name, entry in copy.entries.items() if name != key}
    if values:
        entries[key] = copy.entries.get(key, {}) | {name: part(value) for name, value in values.items()}
    return TableCopy(stamps=restamp(copy.stamps, entries, now_ms), entries=entries)


def merge(local: TableCopy, remote: TableCopy) -> TableCopy:
    return stamps.merge(local, remote).copy


def values(copy: TableCopy) -> dict[str, dict[str, object]]:
    return {key: {name: each.value for name, each in entry.items()} for key, entry in copy.entries.items()}


SHARED = edit(TableCopy(), NOW_MS, "ann", role="operator", password="old")


@pytest.mark.parametrize("clock_ms", [0, NOW_MS, NOW_MS + YEAR_MS])
def test_removal_beats_a_change_whatever_the_clocks_say(clock_ms: int) -> None:
    removed, changed = edit(SHARED, clock_ms, "ann"), edit(SHARED, NOW_MS + 2 * YEAR_MS, "ann", password="new")
    assert values(merge(removed, changed)) == values(merge(changed, removed)) == {}
    again = edit(removed, clock_ms, "ann", role="viewer", password="third")
    assert values(merge(again, changed)) == values(merge(changed, again)) == values(again)


def test_changes_to_different_parts_both_stay_with_a_clock_that_is_not_set() -> None:
    demoted, changed = edit(SHARED, 0, "ann", role="viewer"), edit(SHARED, NOW_MS + 5, "ann", password="new")
    assert values(merge(demoted, changed)) == {"ann": {"role": "viewer", "password": "new"}}


def test_old_copy_brings_nothing_back_after_its_removal_is_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stamps, "_MAX_REMOVALS", 3)
    copy = edit(SHARED, NOW_MS, "ann")
    for key in "abcde":
        copy = edit(edit(copy, NOW_MS, key, role="viewer"), NOW_MS, key)
    assert sorted(copy.stamps.keys) == ["c", "d", "e"]
    assert merge(copy, SHARED) == copy


STEP = st.tuples(
    st.integers(0, 2), st.sampled_from(["set", "remove", "hear"]), st.sampled_from("ab"), st.integers(0, 20)
)


@given(st.lists(STEP, max_size=25))
def test_three_controllers_agree_in_the_end_and_ignore_every_old_copy(steps: list[tuple[int, str, str, int]]) -> None:
    copies, sent = [TableCopy()] * 3, [TableCopy()]
    for who, action, key, number in steps:
        if action == "hear":
            copies[who] = merge(copies[who], sent[number % len(sent)])
        else:
            copies[who] = edit(copies[who], number, key, **({"role": number % 3} if action == "set" else {}))
        sent.append(copies[who])
    for _ in range(2):
        for first, second in permutations(range(3), 2):
            copies[first] = merge(copies[first], copies[second])
    assert values(copies[0]) == values(copies[1]) == values(copies[2])
    assert all(values(merge(copies[0], old)) == values(copies[0]) for old in sent)
