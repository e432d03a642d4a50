"""Tests the past tense of a closed incident's title."""

from __future__ import annotations

import pytest

from sim.titles import PRESENT
from vagus_controller.core.detect.link.status import Condition
from vagus_controller.core.detect.machine.text import title_of
from vagus_controller.core.incidents.incident_text import link_problem
from vagus_controller.core.incidents.tense_text import in_the_past
from vagus_faults.specs import BY_CODE


@pytest.mark.parametrize(
    ("title", "expected"),
    [
        ("etcd has lost quorum, and 2 pairs are cut off", "etcd lost quorum, and 2 pairs were cut off"),
        ("traffic between a and b cannot fail over", "traffic between a and b could not fail over"),
        ("etcd quorum may be at risk", "etcd quorum may have been at risk"),
        ("DNS lookups fail on a", "DNS lookups failed on a"),
        ("The backup is down. It has a problem.", "The backup was down. It had a problem."),
        ("disk /mnt/is is full on runs-1", "disk /mnt/is was full on runs-1"),
        ("keeps.service keeps restarting on a", "keeps.service kept restarting on a"),
        ("Door is shut is down", "Door is shut was down"),
    ],
)
def test_only_verbs_change(title: str, expected: str) -> None:
    assert in_the_past(title, ["Door is shut", ""]) == expected
    assert in_the_past(expected, ["Door is shut"]) == expected


def test_every_fault_has_a_past_tense() -> None:
    titles = [*(title_of(code, "a", "x") for code in BY_CODE), *map(link_problem, Condition)]
    assert [title for title in map(in_the_past, titles) if PRESENT.search(title)] == []
