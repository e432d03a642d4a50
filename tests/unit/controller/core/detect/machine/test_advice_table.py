"""Keeps the tests that paste each check's advice on a booted host complete."""

from __future__ import annotations

from support.advice_table import FIRST_ROUND, NOT_CAUSED, OWN_KERNEL, RUNTIME_FAULTS, SECOND_ROUND, WORKLOADS, row_name
from vagus_faults.specs import SPECS

FAULTS = (*FIRST_ROUND, *SECOND_ROUND, *OWN_KERNEL, *WORKLOADS, *RUNTIME_FAULTS)


def test_every_entry_names_a_check_and_is_either_pasted_or_excluded_with_a_reason() -> None:
    """test_specs.py requires an entry for each row whose advice has a command."""
    pasted = {fault.row for fault in FAULTS}
    assert {*pasted, *NOT_CAUSED} <= set(map(row_name, SPECS))
    assert pasted.isdisjoint(NOT_CAUSED)
    assert all(NOT_CAUSED.values())


def test_every_pasted_command_must_show_the_cause_or_end_the_fault() -> None:
    assert [fault.row for fault in FAULTS if not (fault.shows or fault.ends)] == []
