"""The table of special kinds. `test_notified_truth.py` follows each kind from its fault to its notification."""

import pytest

from vagus_controller.core.assessment.kinds import SPECIAL_KINDS
from vagus_controller.core.incidents.incident_text import recovered
from vagus_controller.core.incidents.scopes import own_cause


@pytest.mark.parametrize(
    ("kind", "stored"),
    [
        ("store", ("fleet", "", "")),
        ("certificate", ("fleet", "certificates", "")),
        ("kubelet", ("node", "a", "kubelet")),
        ("pods", ("fleet", "pods", "")),
        ("cluster", ("fleet", "kubernetes", "")),
        ("drift", ("fleet", "routes", "")),
        ("access", ("fleet", "access", "")),
    ],
)
def test_cause_is_the_one_that_earlier_releases_stored(kind, stored):
    assert own_cause((kind, "a")) == ("machine", *stored)


@pytest.mark.parametrize("kind", SPECIAL_KINDS)
def test_recovery_is_worded_by_the_kinds_own_row(kind):
    assert recovered(own_cause((kind, "a")), None) == SPECIAL_KINDS[kind].recovery.format("a")
